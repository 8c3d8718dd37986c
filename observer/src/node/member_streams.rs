//! The shell's ends of the streams of consumer groups' members.

use std::collections::BTreeMap;

use quorate_proto::ids::Ticket;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::join_response::Kind;
use quorate_proto::v1::JoinResponse;
use tokio::sync::{oneshot, watch};

use crate::event::OpenedMemberStream;

/// The shell's end of one stream. Dropping it ends the stream after the latest response.
struct Handle {
    /// Only the latest response is queued. An assignment is complete, so it replaces an older one that is still unsent.
    responses: watch::Sender<Option<JoinResponse>>,
    _ended: oneshot::Sender<()>,
}

/// The open member streams. The core bounds their number.
#[derive(Default)]
pub(super) struct MemberStreams(BTreeMap<Ticket, Handle>);

impl MemberStreams {
    /// Adds a stream, and returns the service's end of it.
    pub(super) fn open(&mut self, stream: Ticket) -> OpenedMemberStream {
        let ((sender, responses), (end, ended)) = (watch::channel(None), oneshot::channel());
        self.0.insert(stream, Handle { responses: sender, _ended: end });
        OpenedMemberStream { stream, responses, ended }
    }

    /// Queues a response. An error ends the stream.
    pub(super) fn send(&mut self, stream: Ticket, response: JoinResponse) {
        let is_last = matches!(response.kind, Some(Kind::Error(_)));
        if let Some(handle) = self.0.get(&stream) {
            handle.responses.send_replace(Some(response));
        }
        if is_last {
            self.0.remove(&stream);
        }
    }

    /// Sends all members to the next leader, because this observer shuts down. The core does not see the streams end,
    /// so it removes no member (protocol G5).
    pub(super) fn close(&mut self) {
        let action = "open a new stream to the next observer leader";
        let refusal = Refusal::new(Reason::NotLeader, "the observer is shutting down", "consumer groups", action);
        let response = JoinResponse { kind: Some(Kind::Error(refusal.into())) };
        for handle in std::mem::take(&mut self.0).into_values() {
            handle.responses.send_replace(Some(response.clone()));
        }
    }
}
