//! Secure clusters: TLS, authentication, ACLs and the audit log.

mod fixture;
mod setup;
