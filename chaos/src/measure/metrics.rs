//! Reads a node's Prometheus endpoint.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A running node answers within milliseconds.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches `/metrics`. The result includes the HTTP header.
///
/// # Errors
/// The connection failed, or there was no answer within 5 s.
pub fn scrape(address: SocketAddr) -> io::Result<String> {
    let mut socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(b"GET /metrics HTTP/1.1\r\nhost: node\r\nconnection: close\r\n\r\n")?;
    let mut page = String::new();
    socket.read_to_string(&mut page)?;
    Ok(page)
}

/// The sum of a metric's samples over all labels; `None` if there is none.
#[must_use]
pub fn sample(page: &str, name: &str) -> Option<f64> {
    let mut sum = None;
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else { continue };
        if series.split('{').next() == Some(name) {
            sum = Some(sum.unwrap_or(0.0) + value.parse::<f64>().unwrap_or(f64::NAN));
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_one_metric_are_summed() {
        let page = "# TYPE refused_total counter\nrefused_total{reason=\"BUSY\"} 3\n\
                    refused_total{reason=\"FENCED\"} 4\nrefused 9\n";
        assert_eq!(sample(page, "refused_total"), Some(7.0));
        assert_eq!(sample(page, "total"), None);
    }
}
