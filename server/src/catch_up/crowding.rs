//! When publishes linger (`node/linger.rs`): where processors are full with publishes that come one by one, slowing readers down hardly
//! helps the slowest, and sharing flushes does. But producers that await their answers would send less, and are never made to.

use std::time::Duration;

/// Publishes linger for so long.
pub(super) const LINGER: Duration = Duration::from_millis(2);
/// A verdict stands for so many looks: a minute.
pub(super) const STANDS: u32 = 300;
/// Lingering ends when less than this part of the usual records is committed, …
const KEPT: f64 = 0.8;
/// … in so many looks in a row: one may meet a hiccup.
const FEWER_LOOKS: u32 = 3;
/// Weight of the newest look in what is usual.
const NEWEST: f64 = 0.2;

/// What one look of the pace saw.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seen {
    /// Records committed a second. Not publishes: a client that is kept waiting puts as many records into fewer of them.
    pub records: f64,
    /// Readers read, and commits are enough for the slowest to tell. Copies have time, and do not count.
    pub beside: bool,
    /// The slowest took longer than they may.
    pub strained: bool,
    /// Readers have yielded, and still add twice as much as lingering would.
    pub costly: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Crowding {
    /// For so many more looks publishes linger beside readers.
    crowded: u32,
    /// For so many they do not, whatever happens.
    barred: u32,
    lingers: bool,
    /// Records a second without lingering.
    usual: f64,
    fewer: u32,
}

impl Crowding {
    /// For so long publishes may wait for each other until the next look; zero: not at all.
    pub fn linger(&self) -> Duration {
        LINGER * u32::from(self.lingers)
    }

    /// One look.
    pub fn look(&mut self, Seen { records, beside, strained, costly }: Seen) {
        if !self.lingers {
            self.usual += (records - self.usual) * NEWEST;
        }
        self.fewer = if self.lingers && records < self.usual * KEPT { self.fewer + 1 } else { 0 };
        self.barred = if self.fewer >= FEWER_LOOKS { STANDS } else { self.barred.saturating_sub(1) };
        let anew = beside && strained && (costly || self.lingers);
        self.crowded = if anew { STANDS } else { self.crowded.saturating_sub(1) };
        self.lingers = beside && self.crowded > 0 && self.barred == 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn producers_that_would_send_less_hardly_ever_linger_and_others_do_through_a_hiccup() {
        let lingering = |records: fn(u32) -> f64| {
            let mut crowding = Crowding::default();
            let mut look = |n: u32| {
                let records = if crowding.lingers { records(n) } else { 1_000.0 };
                crowding.look(Seen { records, beside: n >= 20, strained: true, costly: true });
                crowding.lingers
            };
            (0..1_020).filter(|n| look(*n)).count()
        };
        assert_eq!(lingering(|_| 600.0), 12);
        assert_eq!(lingering(|n| if n % 10 < 2 { 0.0 } else { 1_250.0 }), 1_000);
    }
}
