//! Binds listeners and accepts every incoming connection.
//!
//! - `acceptor.rs`: the accept loop. `usage.rs`: the limits on the number of connections.
//! - `admission.rs`: the greeting or the TLS handshake of a new connection, and its timeout.
//! - `connection.rs`: the connection that a server gets, and what is known about its client.

mod acceptor;
mod admission;
mod connection;
mod usage;

use std::net::{SocketAddr, TcpListener};
use std::{fs, io};

use quorate_tls::NodeTls;

pub use acceptor::Incoming;
#[cfg(test)]
pub(super) use acceptor::UNAUTHENTICATED_MAX;
pub use connection::{Accepted, ConnectionInfo};
pub use quorate_tls::{NoIdentity, PeerCertificate};
use usage::ConnectionSlot;
pub use usage::{ConnectionUsage, Purpose};

/// The maximum size of a request's headers on every listener, in bytes. It leaves space for a large JWT.
pub const MAX_HEADER_BYTES: u32 = 16 << 10;

/// A listener could not be bound.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// Another socket is bound to the address.
    #[error("{what}: port {port} is in use by {holder}; stop it, or choose another port", port = address.port())]
    InUse {
        /// The listener's name, such as "peer listener".
        what: String,
        /// The requested address.
        address: SocketAddr,
        /// The process that holds the port, if it is visible in `/proc`.
        holder: String,
    },
    /// Any other error.
    #[error("{what}: cannot listen on {address}: {source}")]
    Io {
        /// The listener's name.
        what: String,
        /// The requested address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
}

impl ListenError {
    /// Whether a retry may succeed: while a host boots, its IP address may not be assigned yet.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Io { source, .. } if source.kind() == io::ErrorKind::AddrNotAvailable)
    }
}

/// Binds a non-blocking TCP listener. `name` appears in error messages.
///
/// # Errors
/// [`ListenError::InUse`] names the process that holds the port, if it is visible.
pub fn bind(name: &str, address: SocketAddr) -> Result<TcpListener, ListenError> {
    let listener = TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    listener.map_err(|source| match source.kind() {
        io::ErrorKind::AddrInUse => {
            ListenError::InUse { what: name.into(), address, holder: port_holder(address.port()) }
        }
        _ => ListenError::Io { what: name.into(), address, source },
    })
}

/// Binds a listener and starts its accept loop. Returns the bound address and the stream of connections. Call it within
/// the tokio runtime that will serve them. With `tls`, every connection must use TLS.
///
/// # Errors
/// As [`bind`].
pub fn incoming(
    purpose: Purpose,
    address: SocketAddr,
    tls: Option<&NodeTls>,
) -> Result<(SocketAddr, Incoming), ListenError> {
    let name = &format!("{} listener", purpose.name());
    let io_error = |source| ListenError::Io { what: name.into(), address, source };
    let listener = bind(name, address)?;
    let bound = listener.local_addr().map_err(io_error)?;
    Ok((bound, Incoming::new(listener, purpose, tls).map_err(io_error)?))
}

/// Names the process that listens on `port`, from `/proc`. Best effort.
fn port_holder(port: u16) -> String {
    let unknown = || "another process".to_owned();
    let Some(inode) = ["/proc/net/tcp", "/proc/net/tcp6"].iter().find_map(|table| listening_inode(table, port)) else {
        return unknown();
    };
    let wanted = format!("socket:[{inode}]");
    let Ok(processes) = fs::read_dir("/proc") else { return unknown() };
    let is_pid = |name: &std::ffi::OsStr| name.to_string_lossy().bytes().all(|byte| byte.is_ascii_digit());
    for process in processes.flatten().filter(|entry| is_pid(&entry.file_name())) {
        let Ok(files) = fs::read_dir(process.path().join("fd")) else { continue };
        let owns = files
            .flatten()
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target.to_string_lossy() == wanted));
        if owns {
            let pid = process.file_name().to_string_lossy().into_owned();
            let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
            return format!("{} (process {pid})", name.trim());
        }
    }
    unknown()
}

fn listening_inode(table: &str, port: u16) -> Option<String> {
    let local = format!(":{port:04X}");
    fs::read_to_string(table).ok()?.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace();
        let address = fields.nth(1)?;
        // State `0A` is `LISTEN`. The inode is the tenth field.
        (address.ends_with(&local) && fields.nth(1)? == "0A").then(|| fields.nth(5).map(str::to_owned))?
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_in_use_names_its_holder() {
        let first = bind("test listener", "127.0.0.1:0".parse().unwrap()).unwrap();
        let address = first.local_addr().unwrap();
        let error = bind("test listener", address).unwrap_err().to_string();
        assert!(error.starts_with(&format!("test listener: port {} is in use by ", address.port())), "{error}");
        assert!(error.contains(&format!("(process {})", std::process::id())), "{error}");
    }
}
