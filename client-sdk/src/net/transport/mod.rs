//! gRPC connections (`channels`). `tls_probe` explains the failure of a plaintext client on a secure cluster.

pub(super) mod channels;
pub(super) mod tls_probe;
