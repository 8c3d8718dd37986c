//! The member process. It reports [`Event`]s on standard output, and leaves the group when standard input ends.

use std::io::Write;
use std::time::Duration;

use quorate_client::{Delivery, GroupEvent, Reason, StartAt};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::event::{now, Event, EventKind, Handout, MemberNo};
use crate::audit::payload::PayloadHeader;
use crate::cluster::process::ProcessId;
use crate::cluster::ClusterAccess;
use crate::Error;

/// A member that leaves waits this long for the outcomes of its acks.
const ACK_TIMEOUT: Duration = Duration::from_secs(60);

/// Holds the optional [`Secret`](quorate_ops::Secret) as JSON. It is not part of the argument, because other users
/// can read a command line.
pub(super) const SECRET_VARIABLE: &str = "QUORATE_MEMBER_SECRET";

/// What a member does with its records.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Behaviour {
    /// Each record takes between half of this time and all of it. So acks come out of order, and a killed member leaves
    /// records unprocessed.
    pub processing: Duration,
    /// The process kills itself when it receives the record with this number.
    pub crash_on: Option<u64>,
    /// A record goes to the dead-letter topic after this many deliveries.
    pub max_deliveries: u32,
}

impl Default for Behaviour {
    fn default() -> Self {
        // No number of faults may dead-letter a record.
        Self { processing: Duration::from_millis(20), crash_on: None, max_deliveries: 1_000 }
    }
}

/// The argument of a member process, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct MemberSpec {
    pub(super) member: MemberNo,
    pub(super) profile: quorate_client::Profile,
    pub(super) topic: String,
    pub(super) group: String,
    pub(super) behaviour: Behaviour,
}

/// Runs a member until standard input ends. `spec` is the argument that [`GroupLoad`](super::GroupLoad) passed.
///
/// # Errors
/// The member cannot join the group, or its consumer failed.
pub async fn run_member(spec: &str) -> Result<(), Error> {
    let MemberSpec { member, profile, topic, group, behaviour } =
        serde_json::from_str(spec).map_err(|error| Error::new(format!("invalid member settings: {error}")))?;
    let mut leave = end_of_input();
    let secret = std::env::var(SECRET_VARIABLE).ok().and_then(|json| serde_json::from_str(&json).ok());
    let client = ClusterAccess::load(profile, secret)?.connect().await?;
    let builder = client.consumer(topic).group(group).member_name(member.to_string());
    let mut consumer = builder.start_at(StartAt::Latest).max_deliveries(behaviour.max_deliveries).build().await?;
    let mut events = consumer.events();
    // The consumer's limit of unacknowledged records bounds this set.
    let mut handlers = JoinSet::new();
    loop {
        tokio::select! {
            _ = &mut leave => break,
            Some(event) = events.next() => report_assignment(member, event),
            Some(_) = handlers.join_next() => {}
            delivery = consumer.next() => {
                let delivery = delivery.ok_or_else(|| Error::new("the consumer's stream ended"))??;
                let handout = receive(member, &delivery, behaviour)?;
                handlers.spawn(process(member, delivery, handout, behaviour.processing));
            }
        }
    }
    // If the cluster is gone, acks are retried forever.
    let finished = tokio::time::timeout(ACK_TIMEOUT, handlers.join_all()).await;
    finished.map_err(|_| Error::new(format!("acks have no outcome after {ACK_TIMEOUT:?}")))?;
    match consumer.close().await {
        Err(refusal) if refusal.reason != Reason::StaleMember => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Standard input also ends when the parent is killed, so a member never outlives it for long.
fn end_of_input() -> oneshot::Receiver<()> {
    let (sender, receiver) = oneshot::channel();
    std::thread::spawn(move || {
        let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
        drop(sender);
    });
    receiver
}

fn receive(member: MemberNo, delivery: &Delivery, behaviour: Behaviour) -> Result<Handout, Error> {
    let (partition, offset) = (delivery.partition.0, delivery.offset.get());
    let PayloadHeader { index, key, .. } = PayloadHeader::decode(&delivery.value)
        .ok_or_else(|| Error::new(format!("{partition}/{offset}: the payload was not written by any load")))?;
    let handout = Handout { partition, offset, epoch: delivery.epoch().get(), index, key };
    report(member, EventKind::Delivered(handout));
    if behaviour.crash_on == Some(index) {
        // Like an abort, but without a core dump.
        let _ = ProcessId::current().kill();
    }
    Ok(handout)
}

async fn process(member: MemberNo, delivery: Delivery, handout: Handout, processing: Duration) {
    tokio::time::sleep(processing.mul_f64(rand::random_range(0.5..1.0))).await;
    report(member, EventKind::Processed(handout));
    let outcome = match delivery.ack().await {
        Ok(()) => EventKind::Acked(handout),
        Err(refusal) if refusal.reason == Reason::StaleMember => EventKind::Fenced(handout),
        Err(refusal) => EventKind::Failed(format!("ack of {}/{}: {refusal}", handout.partition, handout.offset)),
    };
    report(member, outcome);
}

fn report_assignment(member: MemberNo, event: GroupEvent) {
    match event {
        GroupEvent::Assigned { partition, .. } => report(member, EventKind::Assigned(partition.0)),
        GroupEvent::Revoked { partition } => report(member, EventKind::Revoked(partition.0)),
        GroupEvent::Lost { partition } => report(member, EventKind::Lost(partition.0)),
        _ => {}
    }
}

/// Writes the line with one system call, so that SIGKILL cannot lose or tear an event that has been reported.
fn report(member: MemberNo, kind: EventKind) {
    let line = serde_json::to_string(&Event { member, at: now(), kind }).expect("events have string keys only") + "\n";
    // If the parent is gone, standard input has ended too.
    let _ = std::io::stdout().write_all(line.as_bytes());
}
