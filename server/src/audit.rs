//! Has the observers record the calls that this node executes: `resolve`, the settling of dead letters, and moves of a
//! group's offset.
//!
//! A call is recorded after it has been applied, and before it is answered. The answer does not depend on the
//! observers, though: after [`RECORD_TIMEOUT`] it is sent anyway, and the record stays queued until they accept it.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_host::net::dial;
use quorate_host::security::Access;
use quorate_host::tls::NodeTls;
use quorate_proto::ids::NodeId;
use quorate_proto::internal::session_client::SessionClient;
use quorate_proto::internal::{MovedOffsets, RecordCallRequest};
use quorate_proto::v1::AuditRecord;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use crate::config::{ObserverAddress, ServerConfig};

/// How long an answer waits for its record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of records that wait for the observers. Further ones are only logged.
const QUEUE_LEN: usize = 4_096;
/// The time for one attempt at one observer, and the delay after all have refused.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A principal's calls of one kind get a record each up to this many. Later ones are merged, until none has been made
/// for a whole [`MERGE_INTERVAL`]. A bulk job thus does not evict the rest of the audit log.
const UNMERGED_CALLS: u32 = 32;
const MERGE_INTERVAL: Duration = Duration::from_secs(10);
/// A merged record is sent early once its text has this many bytes.
const MERGED_BYTES_MAX: usize = 16 << 10;

/// A call that has been applied.
#[derive(Debug, Default)]
pub struct AuditedCall {
    /// The command, such as `dlq retry`.
    pub operation: &'static str,
    /// The topic or the group.
    pub subject: String,
    /// What the call named.
    pub arguments: String,
    /// What it changed.
    pub effect: String,
    /// Set if `quorate group undo` can reverse it.
    pub moved: Option<MovedOffsets>,
}

type Queued = (AuditRecord, Option<MovedOffsets>, oneshot::Sender<()>);

/// Queues records for the observer leader. It is cheap to clone.
#[derive(Clone, Debug)]
pub struct Auditor(mpsc::Sender<Queued>);

impl Auditor {
    /// Starts the task that sends the records. It sends the merged ones early once `closing` is true.
    pub(crate) fn start(config: &ServerConfig, tls: Option<NodeTls>, closing: watch::Receiver<bool>) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_LEN);
        let observers = Observers {
            cluster_id: config.cluster().to_string(),
            node: config.node(),
            tls,
            addresses: config.observers.clone(),
            leader: 0,
            channel: None,
        };
        tokio::spawn(send_records(queue, observers, closing));
        Self(sender)
    }

    /// An auditor whose records are only logged.
    #[cfg(test)]
    pub(crate) fn without_observers() -> Self {
        Self(mpsc::channel(1).0)
    }

    /// Records a call of this caller, and waits briefly for the observers to commit the record.
    pub async fn record(&self, access: &Access, call: AuditedCall) {
        let record = AuditRecord {
            principal: access.principal().to_string(),
            address: access.origin(),
            operation: call.operation.to_owned(),
            subject: call.subject,
            arguments: call.arguments,
            effect: call.effect,
            ..AuditRecord::default()
        };
        let (done, recorded) = oneshot::channel();
        match self.0.try_send((record, call.moved, done)) {
            Ok(()) => drop(timeout(RECORD_TIMEOUT, recorded).await),
            Err(full) => tracing::error!(record = ?full.into_inner().0, "the audit log cannot be reached"),
        }
    }
}

async fn send_records(mut queue: mpsc::Receiver<Queued>, mut observers: Observers, mut closing: watch::Receiver<bool>) {
    let mut merger = Merger::default();
    let mut interval = tokio::time::interval(MERGE_INTERVAL);
    interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let next = tokio::select! {
            next = queue.recv() => Some(next),
            _ = interval.tick() => None,
            Ok(()) = closing.changed() => None,
        };
        match next {
            // Dropping `_done` releases the call's answer.
            Some(Some((record, moved, _done))) => match merger.add(record) {
                Due::Single(record) => observers.send(record, moved).await,
                Due::Merged(record) => observers.send(record, None).await,
                Due::Nothing => {}
            },
            Some(None) => return,
            None => {
                for record in merger.end_interval() {
                    observers.send(record, None).await;
                }
            }
        }
    }
}

/// The record to send after a call.
#[derive(Debug, PartialEq)]
enum Due {
    Single(AuditRecord),
    Merged(AuditRecord),
    Nothing,
}

/// The recent calls of one principal, operation and subject.
#[derive(Debug, Default)]
struct Series {
    calls: u32,
    is_idle: bool,
    merged: Option<AuditRecord>,
}

/// Merges repeated calls. The merged record's effect lists the arguments and the effect of each.
#[derive(Debug, Default)]
struct Merger(BTreeMap<[String; 3], Series>);

impl Merger {
    fn add(&mut self, record: AuditRecord) -> Due {
        let key = [&record.principal, &record.operation, &record.subject].map(String::clone);
        let series = self.0.entry(key).or_default();
        series.calls = series.calls.saturating_add(1);
        series.is_idle = false;
        if series.calls <= UNMERGED_CALLS {
            return Due::Single(record);
        }
        let item = format!("{}: {}", record.arguments, record.effect);
        match &mut series.merged {
            Some(merged) => merged.effect += &format!("; {item}"),
            None => {
                series.merged = Some(AuditRecord { arguments: "repeated calls".to_owned(), effect: item, ..record })
            }
        }
        series.merged.take_if(|merged| merged.effect.len() >= MERGED_BYTES_MAX).map_or(Due::Nothing, Due::Merged)
    }

    /// Returns the merged records, and forgets the series that have had no call in this interval.
    fn end_interval(&mut self) -> Vec<AuditRecord> {
        self.0.retain(|_, series| !std::mem::replace(&mut series.is_idle, true));
        self.0.values_mut().filter_map(|series| series.merged.take()).collect()
    }
}

/// Finds the observer leader.
struct Observers {
    cluster_id: String,
    node: NodeId,
    tls: Option<NodeTls>,
    addresses: Vec<ObserverAddress>,
    /// The index of the presumed leader, and the channel to it.
    leader: usize,
    channel: Option<Channel>,
}

impl Observers {
    /// Tries the observers in turn until one has committed the record.
    async fn send(&mut self, record: AuditRecord, moved: Option<MovedOffsets>) {
        let request = RecordCallRequest {
            cluster_id: self.cluster_id.clone(),
            node: self.node.get(),
            operation_id: rand::random::<[u8; 16]>().to_vec().into(),
            record: Some(record),
            moved,
        };
        loop {
            for _ in 0..self.addresses.len() {
                if let Ok(Some(())) = timeout(ATTEMPT_TIMEOUT, self.attempt(request.clone())).await {
                    return;
                }
                self.leader = (self.leader + 1) % self.addresses.len();
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&mut self, request: RecordCallRequest) -> Option<()> {
        let ObserverAddress { id, address } = &self.addresses[self.leader];
        let channel = match self.channel.take() {
            Some(channel) => channel,
            None => dial::observer(address, NodeId(*id), self.tls.as_ref()).await.ok()?,
        };
        SessionClient::new(channel.clone()).record_call(request).await.ok()?;
        self.channel = Some(channel);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(principal: &str, number: u32) -> AuditRecord {
        let arguments = format!("key-{number}");
        AuditRecord { principal: principal.to_owned(), arguments, effect: "void".to_owned(), ..Default::default() }
    }

    #[test]
    fn a_bulk_job_is_merged_without_losing_a_call_or_delaying_another_principal() {
        let mut merger = Merger::default();
        let mut records = Vec::new();
        for number in 0..5_000 {
            if let Due::Single(record) | Due::Merged(record) = merger.add(call("job", number)) {
                records.push(record);
            }
        }
        assert_eq!(merger.add(call("alice", 0)), Due::Single(call("alice", 0)));
        records.extend(merger.end_interval());
        let named = |record: &AuditRecord| format!("{} {}", record.arguments, record.effect).matches("key-").count();
        assert_eq!(records.iter().map(named).sum::<usize>(), 5_000);
        assert!(records.len() < 40, "{}", records.len());

        assert_eq!(merger.add(call("job", 0)), Due::Nothing, "the job is still running");
        assert_eq!([merger.end_interval().len(), merger.end_interval().len()], [1, 0]);
        assert_eq!(merger.add(call("job", 0)), Due::Single(call("job", 0)));
    }
}
