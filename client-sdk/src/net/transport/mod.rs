//! gRPC plumbing: connections (`channels`), and the conversion of statuses into refusals (`status`).

pub(super) mod channels;
pub(super) mod status;
