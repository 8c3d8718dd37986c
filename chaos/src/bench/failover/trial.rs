//! Injects one fault, and measures the gap at the client.

use std::time::{Duration, Instant};

use futures::future::join_all;
use quorate_client::admin::{NodeRole, NodeStatus};
use quorate_client::Reason;
use quorate_proto::v1::Failover;

use super::readiness::Baseline;
use super::settings::{FailoverSettings, Fault};
use crate::bench::harness::Harness;
use crate::bench::target::ProgressFn;
use crate::cluster::fault::Injection;
use crate::cluster::process::ProcessId;
use crate::measure::{Gap, GapTracker};
use crate::workload::LoadTracker;
use crate::Error;

/// A trial ends once acknowledgements have arrived for this long after the fault and after the longest pause.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A partition has resumed if its last acknowledgement is more recent than this.
const RECENT_ACK: Duration = Duration::from_millis(200);
/// A failover that takes longer is an error.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);
/// Number of the observers' newest failover records that are searched.
const MAX_RECORDS: u32 = 50;
/// A handoff that fails the observers' checks (protocol H1) is refused within this time.
const CHECK_TIME: Duration = Duration::from_millis(300);
/// `LAGGING` can also end a handoff that has started. It counts as a refusal only within this time.
const IMMEDIATE: Duration = Duration::from_millis(20);

/// The result of one fault.
pub(super) struct Sample {
    /// The longest gap of any partition.
    pub(super) gap: Duration,
    /// The longest pause of any partition until the end of the trial, whatever its cause.
    pub(super) longest_pause: Duration,
    /// The observers' record of the failover of the partition with the longest gap.
    pub(super) record: Option<Failover>,
}

/// One fault on a prepared cluster.
pub(super) struct Trial<'a> {
    pub(super) bench: &'a Harness,
    pub(super) settings: &'a FailoverSettings,
    pub(super) load: &'a LoadTracker,
    pub(super) baseline: &'a Baseline,
    pub(super) progress: ProgressFn<'a>,
}

/// Undoes an injection when it is dropped, so that an interrupted benchmark leaves no process paused.
struct UndoOnDrop(Injection);

impl Drop for UndoOnDrop {
    fn drop(&mut self) {
        let _ = self.0.undo(None);
    }
}

enum HandoffResult {
    Completed,
    /// A handoff started and was cancelled, so its leader stays.
    Cancelled,
    Refused,
}

impl Trial<'_> {
    /// Returns `None` if the attempt must be discarded.
    pub(super) async fn run(&self) -> Result<Option<Sample>, Error> {
        let fault = self.settings.fault;
        let injection = UndoOnDrop(self.injection().await?);
        for before in &self.baseline.partitions {
            let now = self.bench.view.partition(&self.bench.topic, before.partition.get()).await?;
            if (now.leader_node, now.term) != (before.leader_node, before.term) {
                (self.progress)("discarded: a leader moved before the fault");
                return Ok(None);
            }
        }
        let last_id = self.records().await?.iter().map(|record| record.id).max().unwrap_or_default();
        (self.progress)(&format!("{} (leader: node {})", fault.name(), self.baseline.leader()));
        self.load.stats().timeline.reset_gaps();
        let injected_at = self.load.now();
        injection.0.inject(None)?;
        let cancelled = match self.baseline.handoff_target {
            None => false,
            Some(target) => match self.hand_off(target).await {
                HandoffResult::Completed => false,
                HandoffResult::Cancelled => true,
                HandoffResult::Refused => return Ok(None),
            },
        };
        if fault.moves_leader() && !cancelled {
            self.wait_for_new_leaders(injected_at, last_id).await?;
        }
        let (partition, gap, longest_pause) =
            self.wait_for_acks(injected_at, fault == Fault::Handoff && !cancelled).await?;
        drop(injection);
        let group = self.baseline.partitions[partition as usize].raft_group_id;
        let record = self.records().await?.into_iter().find(|record| is_new_failover(record, group, last_id));
        Ok(Some(Sample { gap, longest_pause, record: record.filter(|_| fault.moves_leader()) }))
    }

    /// Looks the victims up in advance, so that injecting the fault takes no time. A handoff has none.
    async fn injection(&self) -> Result<Injection, Error> {
        let (view, leader) = (&self.bench.view, self.baseline.leader());
        let node = || view.pid("server", leader);
        Ok(match self.settings.fault {
            Fault::Kill => Injection::Kill(vec![node().await?]),
            Fault::KillWithSupervisor => Injection::Kill(vec![view.supervisor(leader).await?, node().await?]),
            Fault::KillWithObserverLeader => Injection::Kill(vec![node().await?, self.observer(NodeStatus::Leader)?]),
            Fault::ObserverLeader => Injection::Kill(vec![self.observer(NodeStatus::Leader)?]),
            Fault::Observer => Injection::Kill(vec![self.observer(NodeStatus::Follower)?]),
            Fault::Pause => Injection::Pause(vec![view.supervisor(leader).await?, node().await?]),
            Fault::Handoff => Injection::Kill(Vec::new()),
        })
    }

    /// The process of an observer in this Raft state.
    fn observer(&self, state: NodeStatus) -> Result<ProcessId, Error> {
        let observers =
            self.baseline.nodes.iter().filter(|node| node.role == NodeRole::Observer && node.state == state);
        let pid = observers.map(|node| ProcessId(node.pid)).find(|pid| pid.0 != 0);
        pid.filter(|pid| pid.runs_subcommand("observer"))
            .ok_or_else(|| Error::new(format!("no observer {state} runs on this host")))
    }

    /// Hands all partitions to `target` at the same time.
    async fn hand_off(&self, target: u64) -> HandoffResult {
        let (admin, to, started) = (self.bench.client.admin(), target.to_string(), Instant::now());
        let requests = self.baseline.partitions.iter().map(|partition| async {
            let answer = admin.handoff(&self.bench.topic, partition.partition, &to).await;
            answer.err().map(|refusal| (refusal, started.elapsed()))
        });
        let mut result = HandoffResult::Completed;
        for (refusal, elapsed) in join_all(requests).await.into_iter().flatten() {
            let failed_check = matches!(refusal.reason, Reason::RefusedUnsafe | Reason::Busy | Reason::InvalidArgument);
            if elapsed < if failed_check { CHECK_TIME } else { IMMEDIATE } {
                (self.progress)(&format!("discarded: handoff to node {target}: {refusal}"));
                return HandoffResult::Refused;
            }
            result = HandoffResult::Cancelled;
        }
        result
    }

    /// Waits until the observers have recorded a failover of every partition.
    async fn wait_for_new_leaders(&self, injected_at: Duration, last_id: u64) -> Result<(), Error> {
        loop {
            // The observers may be electing their own leader.
            let records = self.records().await.unwrap_or_default();
            let moved = |group| records.iter().any(|record| is_new_failover(record, group, last_id));
            if self.baseline.partitions.iter().all(|partition| moved(partition.raft_group_id)) {
                return Ok(());
            }
            self.sleep_or_time_out(injected_at, "no new leader").await?;
        }
    }

    /// Waits until every partition acknowledges steadily again. Returns the partition with the longest gap, that gap,
    /// and the longest pause.
    ///
    /// After a fault, the gap is the longest pause. After a `handoff`, it is the pause around the leader change, so
    /// that a later disk stall is not mistaken for a slow handoff.
    async fn wait_for_acks(&self, injected_at: Duration, handoff: bool) -> Result<(u32, Duration, Duration), Error> {
        loop {
            self.sleep_or_time_out(injected_at, "no acknowledgement").await?;
            let now = self.load.now();
            let stats = self.load.stats();
            let partitions = || (0..self.settings.partitions).map(|number| (number, stats.timeline.partition(number)));
            let settled = |gaps: GapTracker| {
                let last = gaps.last_ack().unwrap_or_default();
                let resumed = last > injected_at && now.saturating_sub(last) < RECENT_ACK;
                let moved = !handoff || gaps.leader_change() != Gap::default();
                resumed && moved && now > injected_at.max(gaps.longest().to) + SETTLE_TIME
            };
            if partitions().all(|(_, gaps)| settled(gaps)) {
                let gap = |gaps: GapTracker| if handoff { gaps.leader_change() } else { gaps.longest() }.length();
                let (gap, partition) = partitions().map(|(number, gaps)| (gap(gaps), number)).max().unwrap_or_default();
                let longest_pause = partitions().map(|(_, gaps)| gaps.longest().length()).max().unwrap_or_default();
                return Ok((partition, gap, longest_pause));
            }
        }
    }

    async fn sleep_or_time_out(&self, injected_at: Duration, problem: &str) -> Result<(), Error> {
        if self.load.now() > injected_at + TIMEOUT {
            let failures = self.load.stats().failures.join("\n");
            return Err(Error::new(format!("{problem} within {TIMEOUT:?} of the fault\n{failures}")));
        }
        tokio::time::sleep(POLL).await;
        Ok(())
    }

    /// The observers' newest failover records, oldest first.
    async fn records(&self) -> Result<Vec<Failover>, Error> {
        Ok(self.bench.client.admin().unstable().list_failovers(MAX_RECORDS).await?.failovers)
    }
}

fn is_new_failover(record: &Failover, group: u64, last_id: u64) -> bool {
    record.raft_group_id == group && record.id > last_id && !record.withdrawn
}
