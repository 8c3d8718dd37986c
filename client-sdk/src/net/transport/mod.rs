//! gRPC plumbing: connections (`channels`), and the conversion of statuses into refusals (`status`).
//! `tls_probe` explains the failure of a plaintext client on a secure cluster.

pub(super) mod channels;
pub(super) mod status;
pub(super) mod tls_probe;
