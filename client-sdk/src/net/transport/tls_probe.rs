//! Finds out whether a server expects TLS. The HTTP/2 library reports that only as a broken connection.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The first bytes of every HTTP/2 client.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The first bytes of a TLS alert: its record type and the major version.
const ALERT: u16 = 0x1503;
/// How long the probe may take.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Whether the server answers plaintext with a TLS alert.
pub(crate) async fn speaks_tls(address: &str) -> bool {
    let probe = async {
        let mut socket = TcpStream::connect(address).await?;
        socket.write_all(PREFACE).await?;
        socket.read_u16().await
    };
    matches!(tokio::time::timeout(TIMEOUT, probe).await, Ok(Ok(ALERT)))
}
