//! Reads a node's Prometheus endpoint.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use quorate_client::SecurityConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A running node answers within milliseconds.
const TIMEOUT: Duration = Duration::from_secs(5);

const REQUEST: &str = "GET /metrics HTTP/1.1\r\nhost: node\r\nconnection: close\r\n";

/// Fetches `/metrics` without TLS. The result includes the HTTP header.
///
/// # Errors
/// The connection failed, or there was no answer within 5 s.
pub fn scrape(address: SocketAddr) -> io::Result<String> {
    let mut socket = TcpStream::connect_timeout(&address, TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.write_all(format!("{REQUEST}\r\n").as_bytes())?;
    let mut page = String::new();
    socket.read_to_string(&mut page)?;
    Ok(page)
}

/// As [`scrape`], over TLS. The principal needs `describe` on the cluster, or the result is the server's refusal.
///
/// # Errors
/// `security` has no TLS settings, the connection failed, or there was no answer within 5 s.
pub async fn scrape_secure(address: SocketAddr, security: &SecurityConfig) -> io::Result<String> {
    let tls = security.connector().ok_or_else(|| io::Error::other("no CA is configured"))?;
    let mut request = REQUEST.as_bytes().to_vec();
    if let Some(value) = security.authorization().await.map_err(io::Error::other)? {
        request.extend([b"authorization: ", value.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    let exchange = async {
        let socket = tokio::net::TcpStream::connect(address).await?;
        let mut stream = tls.connect_http1(&address.to_string(), socket).await.map_err(io::Error::other)?;
        stream.write_all(&request).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        Ok(page)
    };
    tokio::time::timeout(TIMEOUT, exchange).await?
}

/// The sum of a metric's samples over all labels, or one series such as `name{label="value"}`; `None` if there is none.
#[must_use]
pub fn sample(page: &str, name: &str) -> Option<f64> {
    let mut sum = None;
    for line in page.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else { continue };
        if series == name || series.split('{').next() == Some(name) {
            sum = Some(sum.unwrap_or(0.0) + value.parse::<f64>().unwrap_or(f64::NAN));
        }
    }
    sum
}

/// A histogram's cumulative counts over all labels, by upper bound in microseconds. `+Inf` becomes `u64::MAX`.
#[must_use]
pub fn buckets(page: &str, name: &str) -> BTreeMap<u64, f64> {
    let parse = |line: &str| {
        let (_, rest) = line.strip_prefix(name)?.strip_prefix("_bucket{")?.split_once("le=\"")?;
        let bound: f64 = rest.split_once('"')?.0.parse().ok()?;
        Some(((bound * 1e6).round() as u64, rest.rsplit_once(' ')?.1.parse::<f64>().ok()?))
    };
    let mut buckets = BTreeMap::new();
    for (bound, count) in page.lines().filter_map(parse) {
        *buckets.entry(bound).or_default() += count;
    }
    buckets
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
