//! A steady load beside which something happens: what its records notice before, meanwhile and afterwards.

use std::future::Future;
use std::time::Duration;

use serde::Serialize;

use super::{Bench, Report, Tell};
use crate::load::{OpenLoop, Progress, Shape};
use crate::measure::{Latency, LatencyMs};
use crate::Error;

/// Acknowledgement latency over one part of the run.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct PublishFigures {
    /// Median.
    pub p50_ms: f64,
    /// 99 %.
    pub p99_ms: f64,
    /// Slowest.
    pub max_ms: f64,
}

impl From<LatencyMs> for PublishFigures {
    fn from(latency: LatencyMs) -> Self {
        Self { p50_ms: latency.p50, p99_ms: latency.p99, max_ms: latency.max }
    }
}

/// The one with the median of the slowest hundredth.
pub(super) fn middle(turns: &[PublishFigures]) -> PublishFigures {
    let mut sorted = turns.to_vec();
    sorted.sort_by(|one, other| one.p99_ms.total_cmp(&other.p99_ms));
    sorted.get(turns.len() / 2).copied().unwrap_or_default()
}

/// Does `work` as another application would, on a thread of its own.
pub(super) async fn apart<T, F>(work: impl FnOnce() -> F + Send + 'static) -> Result<T, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>>,
{
    let working = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(|e| Error::new(format!("cannot start another load: {e}")))?.block_on(work())
    });
    working.await.map_err(|e| Error::new(format!("another load broke off: {e}")))?
}

/// A load at a fixed rate that is measured in stretches.
pub(super) struct Beside {
    load: OpenLoop,
    size: usize,
    rate: f64,
    stretches: Vec<Latency>,
}

impl Beside {
    /// The first publishes of a load open connections: they are no measure.
    pub(super) const WARM_UP: Duration = Duration::from_secs(2);

    pub(super) async fn start(bench: &Bench, shape: Shape, rate: f64) -> Result<Self, Error> {
        let size = shape.size;
        let load = OpenLoop::start(&bench.client, shape, rate, None).await?;
        tokio::time::sleep(Self::WARM_UP).await;
        drop(std::mem::take(&mut load.run.look().latency));
        Ok(Self { load, size, rate, stretches: Vec::new() })
    }

    /// Lets it run for so long with nothing beside it.
    pub(super) async fn alone(&mut self, time: Duration, what: &str, tell: Tell<'_>) -> PublishFigures {
        tell(what);
        tokio::time::sleep(time).await;
        self.stretch()
    }

    /// What was published since the last stretch. Records that are due and not acknowledged count with their age.
    pub(super) fn stretch(&mut self) -> PublishFigures {
        let due = (self.load.run.now().as_secs_f64() * self.rate) as u64;
        let mut progress = self.load.run.look();
        let (latency, acknowledged) = (std::mem::take(&mut progress.latency), progress.ledger.acknowledged());
        drop(progress);
        let figures = with_overdue(&latency, due.saturating_sub(acknowledged), self.rate);
        self.stretches.push(latency);
        figures
    }

    /// Ends it while the cluster is still there, whatever came of the measurement.
    pub(super) async fn stop(self, report: &mut Report) -> Result<Progress, Error> {
        let took = self.load.run.now();
        let mut progress = self.load.stop().await?;
        self.stretches.iter().for_each(|latency| progress.latency.add(latency));
        report.rates(progress.ledger.acknowledged(), self.size, took, None);
        Ok(progress)
    }
}

/// A partition that answers nothing is not a fast one.
fn with_overdue(acknowledged: &Latency, overdue: u64, rate: f64) -> PublishFigures {
    let mut all = Latency::default();
    all.add(acknowledged);
    (0..overdue).for_each(|later| all.record(Duration::from_secs_f64(later as f64 / rate)));
    all.summary().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_that_still_wait_count_with_their_age() {
        let figures = with_overdue(&Latency::default(), 1_500, 500.0);
        assert!((2_900.0..3_000.0).contains(&figures.p99_ms), "{figures:?}");
    }
}
