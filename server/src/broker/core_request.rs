//! The requests that the broker sends to the event loop, and their reply channels.

use quorate_host::event_loop::MailboxSender;
use quorate_node_core::node::effect::{KeyReport, ProducerReport};
use quorate_node_core::node::event::{Publish, Resolve};
use quorate_node_core::node::tiering::Finding;
use quorate_node_core::node::{OffsetsReport, OffsetsRequest};
use quorate_proto::entry::KeyToResolve;
use quorate_proto::ids::{Offset, ProducerId, RaftGroupId, Term};
use quorate_proto::refusal::Refusal;
/// The result of a committed publish. The core creates it, and the wire contract shares its definition.
pub use quorate_proto::v1::Receipt;
use tokio::sync::oneshot;

use crate::limits::{BytePermit, QuotaPermit};

/// Receives the core's answer to one request.
pub type Reply<T> = oneshot::Sender<Result<T, Refusal>>;

/// A request that only the core can answer. The event loop assigns the ticket.
pub enum CoreRequest {
    /// Append a validated batch.
    Publish {
        /// The batch and its origin.
        publish: Publish,
        /// Receives the outcome.
        reply: PublishReply,
        /// Accounts for the batch while it is in the mailbox. Afterwards the core's own limits apply.
        queued: BytePermit,
    },
    /// Read the end offset linearizably.
    ReadLatest {
        /// The partition.
        group: RaftGroupId,
        /// Receives the offset, and the term in which it was read.
        reply: Reply<(Offset, Term)>,
    },
    /// Look up an idempotency key.
    Outcome {
        /// The partition.
        group: RaftGroupId,
        /// The key.
        key: KeyToResolve,
        /// Receives the key's outcome.
        reply: Reply<KeyReport>,
    },
    /// Look up a producer.
    DescribeProducer {
        /// The partition.
        group: RaftGroupId,
        /// The producer.
        producer: ProducerId,
        /// The caller, which must be the producer's owner if it has one.
        principal: bytes::Bytes,
        /// Receives the producer's state.
        reply: Reply<ProducerReport>,
    },
    /// Read or change the state of consumer groups.
    Offsets {
        /// The call and its origin.
        request: Box<OffsetsRequest>,
        /// Receives the response.
        reply: Reply<Box<OffsetsReport>>,
    },
    /// Record what was found out about a partition's objects. There is no answer.
    ObjectsExamined {
        /// The partition.
        group: RaftGroupId,
        /// The result.
        finding: Finding,
    },
    /// Make the outcome of an idempotency key final.
    Resolve {
        /// The key and the request's origin.
        resolve: Resolve,
        /// Receives the key's outcome.
        reply: Reply<KeyReport>,
    },
}

impl CoreRequest {
    /// The partition that it concerns.
    #[must_use]
    pub fn group(&self) -> RaftGroupId {
        match self {
            Self::Publish { publish, .. } => publish.group,
            Self::Offsets { request, .. } => request.group,
            Self::Resolve { resolve, .. } => resolve.group,
            Self::ObjectsExamined { group, .. }
            | Self::ReadLatest { group, .. }
            | Self::Outcome { group, .. }
            | Self::DescribeProducer { group, .. } => *group,
        }
    }
}

/// Receives the outcome of a publish. The batch counts against its principal's quota until then.
pub struct PublishReply {
    on_outcome: Box<dyn FnOnce(Result<Receipt, Refusal>) + Send>,
    quota: QuotaPermit,
}

impl PublishReply {
    pub(super) fn new(quota: QuotaPermit, on_outcome: impl FnOnce(Result<Receipt, Refusal>) + Send + 'static) -> Self {
        Self { on_outcome: Box::new(on_outcome), quota }
    }

    /// Delivers the outcome.
    pub fn send(self, result: Result<Receipt, Refusal>) {
        // Release the quota first: the client may send its next batch as soon as it has the outcome.
        if result.as_ref().is_err_and(Refusal::is_definite) {
            self.quota.refund();
        } else {
            drop(self.quota);
        }
        (self.on_outcome)(result);
    }
}

/// The sending end of the event loop's mailbox.
pub trait CoreMailbox: Send + Sync {
    /// Enqueues a request even if the mailbox is full. The caller must bound such requests.
    fn send(&self, request: CoreRequest);

    /// Enqueues a request. Drops it and returns false if the mailbox is full.
    #[must_use]
    fn try_send(&self, request: CoreRequest) -> bool;

    /// Whether [`Self::try_send`] would fail now.
    fn is_full(&self) -> bool;
}

impl<E: From<CoreRequest> + Send> CoreMailbox for MailboxSender<E> {
    fn send(&self, request: CoreRequest) {
        self.push(request.into());
    }

    fn try_send(&self, request: CoreRequest) -> bool {
        self.offer(request.into()).is_ok()
    }

    fn is_full(&self) -> bool {
        !self.has_capacity()
    }
}
