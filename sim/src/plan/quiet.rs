//! Mode `quiet`: hours without faults, on idle hosts, with CPU contention, or with slow disks. A false failover here
//! would also happen in production.

use std::fmt;
use std::time::Duration;

use super::{at, Plan, MS};
use crate::model::network::LinkConditions;

/// Background load on healthy hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackgroundLoad {
    /// No load.
    None,
    /// CPU contention: every iteration waits up to 30 ms, and one in 200 waits up to 150 ms.
    CpuContention,
    /// Every flush takes 200 ms longer.
    SlowFlushes,
}

impl BackgroundLoad {
    /// All kinds of load.
    pub const ALL: [Self; 3] = [Self::None, Self::CpuContention, Self::SlowFlushes];

    /// Returns the maximum scheduling delay of an iteration: the usual one and the occasional one.
    #[must_use]
    pub fn scheduling_delay(self) -> Option<(Duration, Duration)> {
        (self == Self::CpuContention).then_some((MS(30), MS(150)))
    }

    /// Returns the extra latency of every flush.
    #[must_use]
    pub fn flush_delay(self) -> Duration {
        if self == Self::SlowFlushes {
            MS(200)
        } else {
            Duration::ZERO
        }
    }
}

impl fmt::Display for BackgroundLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "idle",
            Self::CpuContention => "CPU contention",
            Self::SlowFlushes => "flushes of 200 ms",
        })
    }
}

/// Creates a plan without faults.
#[must_use]
pub fn plan(duration: Duration, load: BackgroundLoad) -> Plan {
    let stop = at(0) + duration;
    Plan {
        heal_at: None,
        stop,
        end: stop + super::DRAIN_TIME,
        background_load: load,
        ..Plan::healing(Vec::new(), 0, LinkConditions::HEALTHY)
    }
}
