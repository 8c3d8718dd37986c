//! `bench keys`: what idempotency keys cost, on a partition that remembers many.
//!
//! ```text
//!   fill: records with keys until so many are remembered ─► without keys, with keys, without, with, … ─► medians
//!                                                            CPU time of all processes per acknowledged record
//! ```
//! The window is as long as asked for and stays so: for each new key an old one leaves, as in a partition that has run for long.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::RetentionChange;
use quorate_proto::limits::{KEYS_FEWEST, KEYS_MAX, KEYS_MIN};
use serde::Serialize;

use super::{Bench, Report, Spent, Target, Tell};
use crate::ledger::Audit;
use crate::load::{closed_loop, Shape};
use crate::measure::Repeats;
use crate::payload::MIN_SIZE;
use crate::reader::ends;
use crate::Error;

/// One stretch of the filling, after which what was published is read back.
const FILL: Duration = Duration::from_secs(5);
/// A round changes between without and with keys so often: a shared machine is faster or slower from one second to the next.
const TURN: Duration = Duration::from_secs(1);

/// The threads of the key index. They work for keys only, and later: whenever that is, it counts for the records with keys.
fn is_index(thread: &str) -> bool {
    thread.starts_with("server/keys-") || thread.starts_with("server/sled-")
}

/// What to measure.
#[derive(Clone, Debug)]
pub struct KeysSettings {
    /// Keys that the partition remembers; no window is shorter than 100 000.
    pub remembered: u64,
    /// Rounds; each measures without and once with keys.
    pub rounds: u32,
    /// How long each of the two takes in all.
    pub round: Duration,
    /// Records in flight.
    pub in_flight: usize,
    /// Bytes of a payload.
    pub size: usize,
}

/// What `bench keys` adds to a report. CPU time is that of all nodes, supervisors, observers and this client.
#[derive(Clone, Debug, Default, Serialize)]
pub struct KeysFigures {
    /// Keys remembered when the first round began.
    pub keys_remembered: u64,
    /// CPU µs per record without keys, of each round …
    pub cpu_us_without: Vec<f64>,
    /// … and with keys.
    pub cpu_us_with: Vec<f64>,
    /// With keys over without, the median of the rounds.
    pub cost_of_keys: f64,
    /// CPU µs that a key adds, by `role/thread`, over all rounds.
    pub cpu_us_added: BTreeMap<String, f64>,
}

/// Measures, and reads everything back. Rates and latencies of the report are those of the last turn.
///
/// # Errors
/// The cluster cannot be used at all.
pub async fn keys(target: Target, settings: &KeysSettings, tell: Tell<'_>) -> Result<Report, Error> {
    let bench = Bench::prepare(target, 1, tell).await?;
    let mut report = Report::new("keys");
    report.set("remembered", settings.remembered);
    report.set("rounds", settings.rounds);
    report.set("round_s", settings.round.as_secs_f64());
    report.set("in_flight", settings.in_flight);
    report.set("size", settings.size);
    let mut stretches = Stretches { bench: &bench, in_flight: settings.in_flight, audit: Audit::default(), count: 0 };
    let keys_remembered = stretches.fill(settings.remembered, &mut report, tell).await?;
    let mut figures = KeysFigures { keys_remembered, ..KeysFigures::default() };
    for round in 1..=settings.rounds {
        let [without, with] = stretches.round(settings, &mut report).await?;
        for thread in with.threads.keys() {
            let added = with.of_thread(thread) - without.of_thread(thread);
            *figures.cpu_us_added.entry(thread.clone()).or_default() += added / f64::from(settings.rounds);
        }
        let [without, with] = [without, with].map(|cost| rounded(cost.per_record(cost.cpu)));
        figures.cpu_us_without.push(without);
        figures.cpu_us_with.push(with);
        tell(&format!("{round}/{}: {without} µs of CPU time a record without keys, {with} with", settings.rounds));
    }
    figures.cpu_us_added.retain(|_, added| added.abs() >= 0.01);
    figures.cpu_us_added.values_mut().for_each(|added| *added = rounded(*added));
    let rounds = figures.cpu_us_with.iter().zip(&figures.cpu_us_without);
    figures.cost_of_keys = Repeats::new(rounds.map(|(with, without)| rounded(with / without)).collect()).p50;
    report.audit = stretches.audit;
    report.keys = Some(figures);
    Ok(report)
}

fn rounded(figure: f64) -> f64 {
    (figure * 1_000.0).round() / 1_000.0
}

/// What records of one kind took.
#[derive(Debug, Default)]
struct Cost {
    records: u64,
    cpu: Duration,
    threads: BTreeMap<String, Duration>,
}

impl Cost {
    /// A turn, without the key index.
    fn add_turn(&mut self, records: u64, spent: Spent) {
        self.records += records;
        self.cpu += spent.cpu;
        for (thread, cpu) in spent.threads {
            match is_index(&thread) {
                true => self.cpu = self.cpu.saturating_sub(cpu),
                false => *self.threads.entry(thread).or_default() += cpu,
            }
        }
    }

    /// The key index alone, of a whole round.
    fn add_index(&mut self, spent: Spent) {
        for (thread, cpu) in spent.threads.into_iter().filter(|(thread, _)| is_index(thread)) {
            self.cpu += cpu;
            self.threads.insert(thread, cpu);
        }
    }

    /// µs.
    fn per_record(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() * 1e6 / self.records as f64
    }

    fn of_thread(&self, thread: &str) -> f64 {
        self.threads.get(thread).map_or(0.0, |cpu| self.per_record(*cpu))
    }
}

struct Stretches<'a> {
    bench: &'a Bench,
    in_flight: usize,
    audit: Audit,
    count: u64,
}

impl Stretches<'_> {
    /// Bounds the window and fills it: how many keys it holds then.
    async fn fill(&mut self, wanted: u64, report: &mut Report, tell: Tell<'_>) -> Result<u64, Error> {
        // Of young keys a partition remembers so many times its topic's number.
        let young = (KEYS_MAX / KEYS_MIN) as u64;
        let keys = (wanted.min(KEYS_MAX as u64).div_ceil(young) as u32).max(KEYS_FEWEST);
        let change = RetentionChange { keys: Some(keys), ..RetentionChange::default() };
        let altered = self.bench.client.admin().alter_topic(&self.bench.topic, change).await;
        altered.map_err(|refusal| Error::new(format!("cannot set the length of the key window: {refusal}")))?;
        let mut filled = 0;
        while filled < wanted {
            tell(&format!("{filled} of {wanted} keys"));
            filled += self.publish(true, MIN_SIZE, FILL, report).await?.0;
        }
        Ok(filled.min(u64::from(keys) * young))
    }

    /// Without keys, and with them.
    async fn round(&mut self, settings: &KeysSettings, report: &mut Report) -> Result<[Cost; 2], Error> {
        let turns = settings.round.div_duration_f64(TURN).ceil().max(1.0) as u32;
        let (meter, mut costs) = (self.bench.meter().await?, <[Cost; 2]>::default());
        for _ in 0..turns {
            // Each is first every other time: whatever goes up or down in the course of time hits both alike.
            let first = self.count % 4 < 2;
            for with in [first, !first] {
                let (records, spent) = self.publish(with, settings.size, settings.round / turns, report).await?;
                costs[usize::from(with)].add_turn(records, spent);
            }
        }
        costs[1].add_index(meter.read());
        Ok(costs)
    }

    /// Publishes for a while, then reads that back: records acknowledged, and what that took.
    async fn publish(
        &mut self,
        keys: bool,
        size: usize,
        time: Duration,
        report: &mut Report,
    ) -> Result<(u64, Spent), Error> {
        self.count += 1;
        let bench = self.bench;
        let from = ends(&bench.client, &bench.topic).await?;
        let one = Shape::one_producer(&bench.topic, bench.run.wrapping_add(self.count), size);
        let meter = bench.meter().await?;
        let shape = Shape { idempotency_keys: keys, ..one };
        let closed = closed_loop(std::slice::from_ref(&bench.client), shape, self.in_flight, time).await?;
        let spent = meter.read();
        let acknowledged = closed.progress.ledger.acknowledged();
        if acknowledged == 0 {
            return Err(Error::new("nothing was acknowledged"));
        }
        report.rates(acknowledged, size, closed.took, Some(&spent));
        bench.audit(&from, closed.progress, report).await?;
        self.audit.add(&report.audit);
        Ok((acknowledged, spent))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_index_counts_for_keys_whenever_it_works() {
        let spent = |log: u64, index: u64| Spent {
            cpu: Duration::from_secs(log + index),
            written: 0,
            threads: [("server/wal", log), ("server/keys-in", index)]
                .map(|(thread, seconds)| (thread.to_owned(), Duration::from_secs(seconds)))
                .into(),
        };
        let [mut without, mut with] = <[Cost; 2]>::default();
        with.add_turn(1, spent(11, 1));
        without.add_turn(1, spent(10, 2));
        with.add_index(spent(25, 4));
        assert_eq!([without.cpu.as_secs(), with.cpu.as_secs()], [10, 15]);
    }
}
