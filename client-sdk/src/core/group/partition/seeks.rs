//! Changes of position that are not yet committed. They are looked up and committed one after the other.

use std::collections::VecDeque;

use quorate_proto::ids::{Offset, PartitionNo, Ticket};
use quorate_proto::refusal::Refusal;

use crate::core::group::context::Context;
use crate::core::group::effect::{Request, RequestId};
use crate::core::start_at::StartAt;

/// The most seeks that may wait in one partition.
const SEEKS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Seeks {
    /// A seek without a ticket applies a policy.
    queue: VecDeque<(StartAt, Option<Ticket>)>,
    /// The lookup of the first seek, and its result.
    lookup: Option<RequestId>,
    target: Option<Offset>,
}

impl Seeks {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.queue.len() >= SEEKS_MAX
    }

    pub fn push(&mut self, at: StartAt, ticket: Option<Ticket>) {
        self.queue.push_back((at, ticket));
    }

    /// The offset of the first seek. Starts looking it up if it is unknown.
    pub fn target(&mut self, cx: &mut Context, partition: PartitionNo) -> Option<Offset> {
        match self.queue.front()?.0 {
            StartAt::Offset(offset) => return Some(offset),
            at if self.target.is_none() && self.lookup.is_none() => {
                self.lookup = Some(cx.request(partition, Request::ListOffset(at)));
            }
            _ => {}
        }
        self.target
    }

    pub fn is_waiting_for(&self, id: RequestId) -> bool {
        self.lookup == Some(id)
    }

    pub fn on_lookup(&mut self, offset: Offset) {
        self.lookup = None;
        self.target = Some(offset);
    }

    /// Forgets an offset that retention has deleted since its lookup. Returns false if the application chose it.
    pub fn look_up_again(&mut self) -> bool {
        self.target.take().is_some()
    }

    /// Ends the first seek. Returns true if it applied a policy.
    pub fn finish(&mut self, cx: &mut Context, outcome: &Result<(), Refusal>) -> bool {
        (self.lookup, self.target) = (None, None);
        let ticket = self.queue.pop_front().and_then(|(_, ticket)| ticket);
        cx.settle(ticket, outcome);
        ticket.is_none()
    }

    pub fn fail(self, cx: &mut Context, cause: &Refusal) {
        let unknown = Err(cause.clone().with_unknown_outcome());
        cx.settle(self.queue.into_iter().filter_map(|(_, ticket)| ticket), &unknown);
    }
}
