//! Client requests that wait for the core's answer.
//!
//! Replies are held back until the end of the event-loop iteration. Clients run on other threads, and the core may emit
//! an answer before the effects that make the answered state readable. Without the delay, a client could get a receipt
//! for an offset and then find that offset beyond the high watermark.

use std::collections::HashMap;
use std::time::Duration;

use quorate_node_core::node::effect::{KeyReport, ProducerReport};
use quorate_node_core::node::{NodeEvent, OffsetsReport};
use quorate_proto::ids::{Offset, RaftGroupId, Term, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;

use crate::broker::{CoreRequest, PublishReply, Receipt, Reply};
use crate::read::catch_up::LatencySum;

struct PendingPublish {
    reply: PublishReply,
    group: RaftGroupId,
    arrived_at: BootTime,
    bytes: u64,
}

/// A publish that has been answered, for the metrics.
pub struct AnsweredPublish {
    pub group: RaftGroupId,
    pub latency: Duration,
    pub bytes: u64,
}

type Delivery = Box<dyn FnOnce() + Send>;

/// Assigns tickets, and maps them back to reply channels.
#[derive(Default)]
pub struct PendingRequests {
    last_ticket: Ticket,
    publishes: HashMap<Ticket, PendingPublish>,
    reads: HashMap<Ticket, Reply<(Offset, Term)>>,
    keys: HashMap<Ticket, Reply<KeyReport>>,
    producers: HashMap<Ticket, Reply<ProducerReport>>,
    offsets: HashMap<Ticket, Reply<Box<OffsetsReport>>>,
    /// Replies that wait for [`Self::deliver`], in the core's order.
    answered: Vec<Delivery>,
    commits: LatencySum,
}

impl PendingRequests {
    /// Assigns a ticket to a request, and returns the event for the core.
    pub fn register(&mut self, request: CoreRequest, now: BootTime) -> NodeEvent {
        self.last_ticket = self.last_ticket.next();
        let ticket = self.last_ticket;
        match request {
            CoreRequest::Publish { mut publish, reply, queued: _ } => {
                publish.ticket = ticket;
                let bytes = publish.batch.len() as u64;
                self.publishes.insert(ticket, PendingPublish { reply, group: publish.group, arrived_at: now, bytes });
                NodeEvent::Publish(publish)
            }
            CoreRequest::ReadLatest { group, reply } => {
                self.reads.insert(ticket, reply);
                NodeEvent::ReadEndOffset { ticket, group }
            }
            CoreRequest::Outcome { group, key, reply } => {
                self.keys.insert(ticket, reply);
                NodeEvent::ReadKeyOutcome { ticket, group, key }
            }
            CoreRequest::DescribeProducer { group, producer, principal, reply } => {
                self.producers.insert(ticket, reply);
                NodeEvent::DescribeProducer { ticket, group, producer, principal }
            }
            CoreRequest::Offsets { mut request, reply } => {
                request.ticket = ticket;
                self.offsets.insert(ticket, reply);
                NodeEvent::Offsets(request)
            }
            CoreRequest::ObjectsExamined { group, finding } => NodeEvent::ObjectsExamined { group, finding },
            CoreRequest::Resolve { mut resolve, reply } => {
                resolve.ticket = ticket;
                self.keys.insert(ticket, reply);
                NodeEvent::Resolve(resolve)
            }
        }
    }

    /// Answers a publish. `record` is called with its statistics.
    pub fn answer_publish(
        &mut self,
        ticket: Ticket,
        result: Result<Receipt, Refusal>,
        now: BootTime,
        record: impl FnOnce(AnsweredPublish, &Result<Receipt, Refusal>),
    ) {
        let Some(PendingPublish { reply, group, arrived_at, bytes }) = self.publishes.remove(&ticket) else {
            // The core answers every ticket exactly once, so this is a bug.
            tracing::error!(%ticket, "the core answered a publish that is not pending");
            return;
        };
        let latency = now.since(arrived_at);
        if result.is_ok() {
            self.commits.add(latency);
        }
        record(AnsweredPublish { group, latency, bytes }, &result);
        self.answered.push(Box::new(move || reply.send(result)));
    }

    /// Answers a read of the end offset.
    pub fn answer_read(&mut self, ticket: Ticket, result: Result<(Offset, Term), Refusal>) {
        self.answered.extend(self.reads.remove(&ticket).map(|reply| delivery(reply, result)));
    }

    /// Answers an outcome lookup or a resolve.
    pub fn answer_key(&mut self, ticket: Ticket, result: Result<KeyReport, Refusal>) {
        self.answered.extend(self.keys.remove(&ticket).map(|reply| delivery(reply, result)));
    }

    /// Answers a producer lookup.
    pub fn answer_producer(&mut self, ticket: Ticket, result: Result<ProducerReport, Refusal>) {
        self.answered.extend(self.producers.remove(&ticket).map(|reply| delivery(reply, result)));
    }

    /// Answers a request about consumer groups.
    pub fn answer_offsets(&mut self, ticket: Ticket, result: Result<Box<OffsetsReport>, Refusal>) {
        self.answered.extend(self.offsets.remove(&ticket).map(|reply| delivery(reply, result)));
    }

    /// Sends the replies. Call it only after all effects have been executed.
    pub fn deliver(&mut self) {
        self.answered.drain(..).for_each(|deliver| deliver());
    }

    /// Whether any publish waits for its outcome.
    pub fn has_publishes(&self) -> bool {
        !self.publishes.is_empty()
    }

    /// Latencies of all committed publishes.
    pub fn commits(&self) -> LatencySum {
        self.commits
    }
}

fn delivery<T: Send + 'static>(reply: Reply<T>, result: Result<T, Refusal>) -> Delivery {
    // Sending fails if the client has gone away.
    Box::new(move || drop(reply.send(result)))
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_reply_reaches_its_own_caller_and_not_before_delivery() {
        let mut requests = PendingRequests::default();
        let [(_, mut first), (ticket, mut second)] = [1, 2].map(|group| {
            let (reply, response) = oneshot::channel();
            let event = requests.register(CoreRequest::ReadLatest { group: RaftGroupId(group), reply }, BootTime::ZERO);
            let NodeEvent::ReadEndOffset { ticket, .. } = event else { panic!("a read") };
            (ticket, response)
        });
        requests.answer_read(ticket, Ok((Offset(7), Term(1))));
        assert!(second.try_recv().is_err());
        requests.deliver();
        assert_eq!(second.try_recv().unwrap().unwrap(), (Offset(7), Term(1)));
        assert!(first.try_recv().is_err());
    }
}
