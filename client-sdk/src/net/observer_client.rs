//! Sends requests to the observers, with retries across them.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_ok;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use tonic::{Response, Status};

use crate::core::backoff::Jitter;
use crate::core::leader_tracker::denies_access;
use crate::net::context::ClientContext;
use crate::net::security::Channel;
use crate::net::status;
use crate::net::transport::channels::Purpose;

/// Timeout of one attempt on one observer.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the observer leader once another observer has responded.
const LEADER_TIMEOUT: Duration = Duration::from_millis(300);

/// Makes a function that sends a request on a channel, such as `rpc!(AdminClient::handoff)`.
macro_rules! rpc {
    ($client:ident::$method:ident) => {
        |channel, request| async move {
            let limit = $crate::net::transport::channels::MESSAGE_MAX;
            $client::new(channel).max_decoding_message_size(limit).$method(request).await
        }
    };
}
pub(crate) use rpc;

/// Returns a random operation ID. All attempts of a call share it, which makes retries idempotent.
pub(crate) fn new_operation_id() -> Bytes {
    Bytes::copy_from_slice(&rand::random::<[u8; 16]>())
}

/// Makes one call to the observers.
#[derive(Clone, Copy)]
pub(crate) struct ObserverClient<'a> {
    pub(crate) context: &'a ClientContext,
    /// The timeout across all observers and retries.
    pub(crate) timeout: Duration,
}

impl ObserverClient<'_> {
    /// Tries the observers in order, leader first, until one responds or the timeout expires.
    pub(crate) async fn call<Q: Clone, R, F, Fut>(self, request: Q, send: F) -> Result<R, Refusal>
    where
        F: Fn(Channel, Q) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        self.call_with_retries(request, send, &mut false).await
    }

    /// Like [`Self::call`], for changes without an operation ID. If an earlier attempt got no response, it may have
    /// been applied, so a later refusal is reported with an unknown outcome.
    pub(crate) async fn call_non_idempotent<Q: Clone, R, F, Fut>(self, request: Q, send: F) -> Result<R, Refusal>
    where
        F: Fn(Channel, Q) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let mut unanswered = false;
        let response = self.call_with_retries(request, send, &mut unanswered).await;
        response.map_err(|refusal| if unanswered { refusal.with_unknown_outcome() } else { refusal })
    }

    /// Runs a query that any observer can serve. Prefers the leader's response if it arrives promptly, and otherwise
    /// returns another observer's. Just after an election or a restart, that observer's view may be incomplete.
    pub(crate) async fn query<Q: Clone, R: Authoritative, F, Fut>(self, request: Q, send: F) -> Result<R, Refusal>
    where
        F: Fn(Channel, Q) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let first = self.call(request.clone(), &send).await?;
        if first.is_authoritative() {
            return Ok(first);
        }
        let send = &send;
        let all = self.addresses().into_iter().map(|address| {
            let request = request.clone();
            Box::pin(async move {
                self.attempt(&address, request, send).await.ok().filter(Authoritative::is_authoritative).ok_or(())
            })
        });
        match tokio::time::timeout(LEADER_TIMEOUT, select_ok(all)).await {
            Ok(Ok((response, _))) => Ok(response),
            _ => Ok(first),
        }
    }

    /// Sets `unanswered` if an observer may have received the request without responding.
    async fn call_with_retries<Q: Clone, R, F, Fut>(
        self,
        request: Q,
        send: F,
        unanswered: &mut bool,
    ) -> Result<R, Refusal>
    where
        F: Fn(Channel, Q) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let mut jitter = Jitter::new(rand::random());
        let mut tried: Vec<(String, String)> = Vec::new();
        let rounds = async {
            for round in 0.. {
                for address in self.addresses() {
                    let refusal = match self.attempt(&address, request.clone(), &send).await {
                        Ok(response) => return Ok(response),
                        Err(refusal) => refusal,
                    };
                    if !is_retriable(refusal.reason) {
                        // Access is checked before the operation ID, so this says nothing about an earlier attempt.
                        let is_unknown = *unanswered && denies_access(&refusal);
                        return Err(if is_unknown { refusal.with_unknown_outcome() } else { refusal });
                    }
                    *unanswered |= refusal.maybe_applied;
                    tried.retain(|(known, _)| *known != address);
                    tried.push((address, format!("{} ({})", refusal.message, refusal.reason.as_str())));
                }
                tokio::time::sleep(jitter.delay(round)).await;
            }
            unreachable!("the loop is infinite")
        };
        match tokio::time::timeout(self.timeout, rounds).await {
            Ok(response) => response,
            Err(_) => Err(Refusal::new(
                Reason::Unreachable,
                format!("no observer responded within {:.1?}", self.timeout),
                tried.iter().map(|(address, why)| format!("{address}: {why}")).collect::<Vec<_>>().join("; "),
                "check that a majority of the observers is running (quorate node list)",
            )
            .with_unknown_outcome()),
        }
    }

    /// Sends the request to one process, once.
    pub(crate) async fn attempt<Q, R, F, Fut>(self, address: &str, request: Q, send: F) -> Result<R, Refusal>
    where
        F: Fn(Channel, Q) -> Fut,
        Fut: Future<Output = Result<Response<R>, Status>>,
    {
        let unreachable_error = |why: String| Refusal::new(Reason::Unreachable, why, address, "try again");
        let channel = self.context.channels.get(Purpose::Observe, address).map_err(unreachable_error)?;
        let timeout = self.timeout.min(ATTEMPT_TIMEOUT);
        match tokio::time::timeout(timeout, send(channel, request)).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let refusal = status::refusal(&status, address);
                // Only a failure to connect proves that the request was not received.
                let not_connected = status::cause::<tonic::ConnectError>(&status).is_some();
                let arrived = refusal.reason == Reason::Unreachable && !not_connected;
                Err(if arrived { refusal.with_unknown_outcome() } else { refusal })
            }
            Err(_) => Err(unreachable_error(format!("no response within {timeout:.1?}")).with_unknown_outcome()),
        }
    }

    /// Returns the observer addresses, leader first.
    fn addresses(self) -> Vec<String> {
        let leader = self.context.table().observer_leader.clone();
        let candidates = self.context.routes.borrow().candidates(&self.context.observers);
        let others = candidates.into_iter().filter(|address| *address != leader);
        (!leader.is_empty()).then(|| leader.clone()).into_iter().chain(others).collect()
    }
}

/// A response that states whether it came from the observer leader.
pub(crate) trait Authoritative {
    fn is_authoritative(&self) -> bool;
}

macro_rules! sourced {
    ($($answer:ident),+) => {
        $(impl Authoritative for v1::$answer {
            fn is_authoritative(&self) -> bool {
                self.authoritative
            }
        })+
    };
}

sourced!(PartitionDescription, ListNodesResponse, ListTasksResponse, ExplainResponse);

/// Returns true if another observer, or the same one later, may serve the request.
fn is_retriable(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::NotLeader
            | Reason::NoLeader
            | Reason::Unreachable
            | Reason::Busy
            | Reason::Deadline
            | Reason::Fenced
            | Reason::Handoff
    )
}
