//! Waits for a topic to appear in the routes, and asks the observers if it does not.

use std::sync::Arc;
use std::time::Duration;

use quorate_proto::ids::TopicId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;
use quorate_proto::v1::directory_client::DirectoryClient;

use crate::core::leader_tracker::denies_access;
use crate::core::routes::TopicRoutes;
use crate::net::context::{full_name, ClientContext};
use crate::net::observer_client::{rpc, ObserverClient};

/// How long to wait for the routes of an unknown topic, which may have just been created.
const TOPIC_TIMEOUT: Duration = Duration::from_secs(5);
/// Wait this long for pushed routes before asking the observer leader whether the topic exists.
const ROUTES_DELAY: Duration = Duration::from_millis(100);

/// Why a topic has left the routes.
pub(crate) enum Missing {
    Deleted,
    Denied(Refusal),
    /// The topic or the right has been restored, and the routes will follow.
    Temporarily,
}

impl ClientContext {
    /// Waits for the topic's routes. Fails early if the observer leader does not know the topic.
    pub(crate) async fn topic(self: &Arc<Self>, topic: &str) -> Result<Arc<TopicRoutes>, Refusal> {
        self.topic_with_timeout(topic, TOPIC_TIMEOUT).await
    }

    /// Like [`Self::topic`], with a custom timeout.
    pub(crate) async fn topic_with_timeout(
        self: &Arc<Self>,
        topic: &str,
        timeout: Duration,
    ) -> Result<Arc<TopicRoutes>, Refusal> {
        let name = full_name(topic)?;
        let mut routes = self.routes.clone();
        let known = routes.wait_for(|state| state.table.topic(&name).is_some());
        let known = async { known.await.ok()?.table.topic(&name).cloned() };
        let observers = ObserverClient { context: self, timeout: timeout.min(TOPIC_TIMEOUT) };
        let request = v1::DescribeTopicRequest { topic: name.clone() };
        let denied = async {
            tokio::time::sleep(ROUTES_DELAY).await;
            // Only the observer leader counts, because the others may lag.
            let leader = self.table().observer_leader.clone();
            let denies = |why: Refusal| why.reason == Reason::UnknownTopic || denies_access(&why);
            let describe = observers.attempt(&leader, request.clone(), rpc!(DirectoryClient::describe_topic));
            !leader.is_empty() && describe.await.is_err_and(denies)
        };
        tokio::select! {
            biased;
            Some(found) = known => return Ok(found),
            true = denied => {}
            () = tokio::time::sleep(timeout.min(TOPIC_TIMEOUT)) => {}
        }
        // Ask the observers, to distinguish a lost directory and a missing right from a topic that does not exist.
        let described = observers.call(request, rpc!(DirectoryClient::describe_topic)).await;
        let unknown = Refusal::new(
            Reason::UnknownTopic,
            "the directory has no such topic",
            name,
            "check the name, or create the topic (quorate topic create)",
        );
        let explains = |refusal: &Refusal| {
            matches!(refusal.reason, Reason::NeedsOperator | Reason::Forbidden | Reason::Unauthenticated)
        };
        Err(described.err().filter(explains).unwrap_or(unknown))
    }

    /// Explains why the routes no longer have a topic. A secure cluster also omits the topics that the caller may not
    /// describe.
    pub(crate) async fn why_missing(self: Arc<Self>, topic: Arc<TopicRoutes>) -> Missing {
        if !self.channels.security.is_tls() {
            return Missing::Deleted;
        }
        let observers = ObserverClient { context: &self, timeout: TOPIC_TIMEOUT };
        let request = v1::DescribeTopicRequest { topic: topic.name.to_string() };
        match observers.call(request, rpc!(DirectoryClient::describe_topic)).await {
            Ok(found) if TopicId::from_slice(&found.topic_id) == Some(topic.id) => Missing::Temporarily,
            Err(mut refusal) if denies_access(&refusal) => {
                refusal.maybe_applied = false;
                Missing::Denied(refusal)
            }
            _ => Missing::Deleted,
        }
    }
}
