//! Routes answers back to the previous leader, for the publishes that it forwarded during a handoff (protocol H1).

use std::collections::BTreeMap;

use quorate_consensus::envelope::ForwardedResponse;
use quorate_proto::ids::{ReplicaId, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Receipt;

/// Set in the tickets of forwarded publishes, so that they differ from the shell's tickets.
const FORWARDED_BIT: u64 = 1 << 63;

/// The origins of forwarded publishes, and the answers that are not sent back yet.
#[derive(Debug, Default)]
pub(crate) struct ForwardedAnswers {
    /// By local ticket: the replica that forwarded the publish, and its ticket there.
    origins: BTreeMap<Ticket, (ReplicaId, Ticket)>,
    last_ticket: u64,
    unsent: BTreeMap<ReplicaId, Vec<ForwardedResponse>>,
}

impl ForwardedAnswers {
    /// Issues a local ticket for a publish that `from` forwarded.
    pub(crate) fn register(&mut self, from: ReplicaId, ticket: Ticket) -> Ticket {
        self.last_ticket += 1;
        let local = Ticket(FORWARDED_BIT | self.last_ticket);
        self.origins.insert(local, (from, ticket));
        local
    }

    /// Removes and returns the origin of a local ticket; `None` if the publish came from a client.
    pub(super) fn take_origin(&mut self, ticket: Ticket) -> Option<(ReplicaId, Ticket)> {
        self.origins.remove(&ticket)
    }

    pub(crate) fn push(&mut self, to: ReplicaId, ticket: Ticket, result: Result<Receipt, Refusal>) {
        self.unsent.entry(to).or_default().push(ForwardedResponse { ticket, result });
    }

    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) fn take_unsent(&mut self) -> BTreeMap<ReplicaId, Vec<ForwardedResponse>> {
        std::mem::take(&mut self.unsent)
    }
}
