//! Limits failed logins by the browser's address. The observers limit them too, but they see only the console's
//! address, so one guesser would otherwise use up the allowance of every user of the console.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::lock;

/// The failures that an address may have in a row. It is below the observers' limit of 5 for one user.
const BURST: u32 = 4;
/// After those, it gets one attempt in this time.
const INTERVAL: Duration = Duration::from_secs(15);
/// While this many addresses have recent failures, other addresses must wait too.
const ADDRESSES_MAX: usize = 10_000;

/// For each address, the time at which all its failures are forgotten.
#[derive(Default)]
pub struct LoginThrottle(Mutex<HashMap<IpAddr, Instant>>);

impl LoginThrottle {
    /// Counts an attempt as failed in advance, so that concurrent attempts are limited too. The error is the time to
    /// wait.
    pub fn charge(&self, address: IpAddr) -> Result<(), Duration> {
        let (mut addresses, now, address) = (lock(&self.0), Instant::now(), network(address));
        addresses.retain(|_, forgotten_at| *forgotten_at > now);
        if addresses.len() >= ADDRESSES_MAX && !addresses.contains_key(&address) {
            return Err(INTERVAL);
        }
        let forgotten_at = addresses.entry(address).or_insert(now);
        let wait = forgotten_at.duration_since(now).saturating_sub(INTERVAL * (BURST - 1));
        if !wait.is_zero() {
            return Err(wait);
        }
        *forgotten_at += INTERVAL;
        Ok(())
    }

    /// Takes back the charge of one attempt. Earlier failures stay, or a valid account could hide guesses at another.
    pub fn refund(&self, address: IpAddr) {
        if let Some(forgotten_at) = lock(&self.0).get_mut(&network(address)) {
            *forgotten_at = forgotten_at.checked_sub(INTERVAL).unwrap_or(*forgotten_at);
        }
    }
}

/// One IPv6 host usually controls a whole /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}
