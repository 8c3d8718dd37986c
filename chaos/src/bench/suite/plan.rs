//! The benchmarks of `bench all`.

use std::time::Duration;

use crate::bench::{
    Benchmark, CatchUpSettings, ConsumeSettings, FailoverSettings, Fault, FixedRate, PublishSettings, SoakSettings,
};

/// The benchmarks with their names, in the order in which they run. The full plan takes about eight minutes. The quick
/// one has the same kinds of load, but small and brief.
pub(super) fn benchmarks(quick: bool) -> Vec<(String, Benchmark)> {
    let scale = Scale { quick };
    let mut all: Vec<(String, Benchmark)> = Vec::new();
    let shapes = scale.pick(&[(1, 256, 1_024), (12, 64, 1_024), (1, 256, 200), (12, 64, 200)][..], &[(2, 8, 200)]);
    for &(producers, in_flight, size) in shapes {
        let FixedRate { warm_up, duration, partitions, idempotency_keys, .. } = scale.orders(0.0);
        let settings = PublishSettings { producers, in_flight, size, warm_up, duration, partitions, idempotency_keys };
        all.push((format!("publish-{producers}x{in_flight}-{size}"), Benchmark::Publish(settings)));
    }
    all.extend(scale.fixed_rates().map(|(name, benchmark)| (name.to_owned(), benchmark)));
    for (fault, repeat) in [(Fault::Kill, 4), (Fault::Handoff, 10), (Fault::Pause, 2)] {
        let settings = FailoverSettings { rate: 1_000.0, ..FailoverSettings::new(fault, scale.pick(repeat, 1)) };
        all.push((format!("failover-{}", fault.name()), Benchmark::Failover(settings)));
    }
    all
}

#[derive(Clone, Copy)]
struct Scale {
    quick: bool,
}

impl Scale {
    fn pick<T>(self, full: T, quick: T) -> T {
        if self.quick {
            quick
        } else {
            full
        }
    }

    /// One producer of 200 B records, on one partition.
    fn orders(self, rate: f64) -> FixedRate {
        let warm_up = self.pick(Duration::from_secs(2), Duration::from_millis(100));
        let duration = self.pick(Duration::from_secs(8), Duration::from_millis(300));
        FixedRate { rate, producers: 1, size: 200, warm_up, duration, partitions: 1, idempotency_keys: true }
    }

    fn fixed_rates(self) -> [(&'static str, Benchmark); 6] {
        let orders = self.orders(self.pick(5_000.0, 300.0));
        let FixedRate { rate, size, warm_up, duration, partitions, .. } = orders;
        let rates = self.pick(&[1e3, 5e3, 1e4, 2e4, 5e4, 1e5, 2e5][..], &[200.0, 500.0]);
        let many = FixedRate { producers: 12, partitions: self.pick(24, 3), ..self.orders(self.pick(24e3, 240.0)) };
        let (clients, large_partitions, large_rate) = self.pick((24, 96, 1_920.0), (2, 4, 50.0));
        let large =
            FixedRate { producers: clients, partitions: large_partitions, size: 64 << 10, ..self.orders(large_rate) };
        let (in_flight, groups) = self.pick((4_096, vec![1, 5]), (16, vec![2]));
        let consume = ConsumeSettings { in_flight, rate, groups, size, warm_up, duration, partitions };
        let (backlog, baseline) = (self.pick(1 << 30, 1 << 20), duration / 2);
        let catch_up =
            CatchUpSettings { backlog, rate: rate / 5.0, readers: 2, size: 1_024, warm_up, baseline, tiered: None };
        let soak = FixedRate { duration: self.pick(Duration::from_secs(90), duration), ..self.orders(rate * 4.0) };
        let soak = SoakSettings { load: soak, retention_bytes: 64 << 20 };
        [
            ("ladder", Benchmark::Ladder(orders, rates.to_vec())),
            ("producers", Benchmark::Producers(many)),
            ("large", Benchmark::Large(large, clients)),
            ("consume", Benchmark::Consume(consume)),
            ("catch-up", Benchmark::CatchUp(catch_up)),
            ("soak", Benchmark::Soak(soak)),
        ]
    }
}
