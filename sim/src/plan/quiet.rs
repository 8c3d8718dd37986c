//! Mode `quiet`: hours without faults, on idle hosts, with CPU contention, or with slow disks. A false failover here
//! would also happen in production.

use std::fmt;
use std::time::Duration;

use super::{at, Plan, MS};
use crate::model::network::Weather;

/// Background load on healthy hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Burden {
    /// No load.
    None,
    /// CPU contention: every iteration waits up to 30 ms, and one in 200 waits up to 150 ms.
    Processors,
    /// Every flush takes 200 ms longer.
    Flushes,
}

impl Burden {
    /// All kinds of load.
    pub const ALL: [Self; 3] = [Self::None, Self::Processors, Self::Flushes];

    /// Returns the maximum scheduling delay of an iteration: the usual one and the occasional one.
    #[must_use]
    pub fn late(self) -> Option<(Duration, Duration)> {
        (self == Self::Processors).then_some((MS(30), MS(150)))
    }

    /// Returns the extra latency of every flush.
    #[must_use]
    pub fn flush(self) -> Duration {
        if self == Self::Flushes {
            MS(200)
        } else {
            Duration::ZERO
        }
    }
}

impl fmt::Display for Burden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "idle",
            Self::Processors => "CPU contention",
            Self::Flushes => "flushes of 200 ms",
        })
    }
}

/// Creates a plan without faults.
#[must_use]
pub fn plan(span: Duration, burden: Burden) -> Plan {
    let stop = at(0) + span;
    Plan { heal_at: None, stop, end: stop + super::REST, burden, ..Plan::healing(Vec::new(), 0, Weather::CALM) }
}
