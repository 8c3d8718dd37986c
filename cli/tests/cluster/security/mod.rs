//! Secure clusters: TLS, authentication, ACLs and the audit log.

mod audit;
pub mod clients;
pub mod fixture;
mod rpcs;
mod setup;
mod tls;
