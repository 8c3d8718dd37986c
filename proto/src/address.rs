//! Validation of addresses that other processes connect to.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const EXPECTED: &str = "expected host:port, such as n1.example.com:7301, 10.0.0.5:7301 or [fd00::5]:7301";
/// Maximum length of a DNS name and of a label, in bytes (RFC 1035).
const NAME_MAX: usize = 253;
const LABEL_MAX: usize = 63;

/// Checks that `text` is a `host:port` to which a connection can be made. Does not resolve the host.
///
/// # Errors
/// A message that quotes the address, says what is wrong and shows the expected form.
pub fn check_address(text: &str) -> Result<(), String> {
    check(text).map_err(|fault| format!("`{text}` {fault}; {EXPECTED}"))
}

fn check(text: &str) -> Result<(), &'static str> {
    if text.contains('/') {
        return Err("has a scheme or a path");
    }
    let (host, port) = text.rsplit_once(':').filter(|_| !text.ends_with(']')).ok_or("has no port")?;
    if !port.bytes().all(|byte| byte.is_ascii_digit()) || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err("has no port between 1 and 65535");
    }
    let ip: IpAddr = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => host.parse::<Ipv6Addr>().map_err(|_| "has an invalid IPv6 address")?.into(),
        None => match host.parse::<Ipv4Addr>() {
            Ok(ip) => ip.into(),
            Err(_) if is_host_name(host) => return Ok(()),
            Err(_) => return Err("has no valid host name or IP address"),
        },
    };
    let ip = ip.to_canonical();
    if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST {
        return Err("is a wildcard, multicast or broadcast address, which cannot be connected to");
    }
    Ok(())
}

fn is_host_name(host: &str) -> bool {
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_label = |label: &str| {
        (1..=LABEL_MAX).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
    };
    // Digits and dots alone are a mistyped IPv4 address.
    let numeric = host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    host.len() <= NAME_MAX && !numeric && host.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_connectable_host_and_port_is_an_address() {
        for good in ["n1.test:7301", "n1.test.:1", "node_1:65535", "10.0.0.5:7301", "[fd00::5]:7301"] {
            assert_eq!(check_address(good), Ok(()));
        }
        let hosts = ["0.0.0.0:7301", "[::]:7301", ":7301", "fd00::5:7301", "10.0.0.256:1", " a:1", "a..b:1", "0:1"];
        let rest = ["", "n1.test", "n1.test:99999", "n1.test:0", "n1.test:+1", "[::1]", "http://n1:1", "a:1,b:2"];
        for bad in hosts.into_iter().chain(rest) {
            assert!(check_address(bad).is_err_and(|why| why.contains("expected host:port")), "{bad}");
        }
    }
}
