//! Validates the requests of the `Groups` service.

use std::time::Duration;

use quorate_consensus::directory::groups::refusal;
use quorate_consensus::directory::{Directory, Member, Topic};
use quorate_proto::access::PRINCIPAL_MAX;
use quorate_proto::groups::{check_member_name, truncate, GroupName, REVOKE_TIMEOUT, REVOKE_TIMEOUT_MAX};
use quorate_proto::ids::{ClusterId, MemberId, NodeId, TopicId};
use quorate_proto::names::TopicName;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1;

use super::SUBJECT;
use crate::observer::context::{Context, SharedState};
use crate::observer::nodes::Sessions;

pub(super) fn principal(text: &str) -> String {
    truncate(text, PRINCIPAL_MAX).to_owned()
}

/// Refuses unless this observer leads and its directory is the cluster's. A lost or old directory would deny that the
/// groups exist, or issue epochs a second time (protocol M5).
pub(super) fn ensure_serving(state: &SharedState, nodes: &Sessions) -> Result<(), Refusal> {
    state.ensure_leading(SUBJECT)?;
    nodes.ensure_no_rebuild_needed(state, SUBJECT)
}

pub(super) fn invalid(name: &GroupName, what: impl Into<String>, action: &str) -> Refusal {
    refusal(Reason::InvalidArgument, what, name, action)
}

/// Validates the first message of a stream.
pub(super) fn member(
    ctx: &Context<'_>,
    identity: Option<v1::MemberIdentity>,
    principal: String,
) -> Result<(GroupName, MemberId, Member), Refusal> {
    let identity = identity.ok_or_else(|| {
        let action = "set `identity` in the first heartbeat of every stream";
        Refusal::new(Reason::InvalidArgument, "the heartbeat has no identity", SUBJECT, action)
    })?;
    let name: GroupName = identity.group.parse()?;
    check_member_name(&identity.name)?;
    let cluster = ctx.cfg.cluster;
    if !identity.cluster_id.is_empty() && ClusterId::from_hex(&identity.cluster_id) != Some(cluster) {
        let what = format!("this is cluster {cluster}, not the one that the member names");
        return Err(refusal(Reason::ClusterMismatch, what, &name, "check the addresses of the observers"));
    }
    let id = MemberId::from_slice(&identity.member_id).filter(|id| *id != MemberId::NONE);
    let id = id.ok_or_else(|| invalid(&name, "member_id is zero or not 16 bytes long", "send 16 random bytes"))?;
    let revoke_timeout = match identity.revoke_timeout_ms {
        0 => REVOKE_TIMEOUT,
        millis => Duration::from_millis(millis.into()),
    };
    if revoke_timeout > REVOKE_TIMEOUT_MAX {
        let what = format!("the revoke timeout exceeds {} s", REVOKE_TIMEOUT_MAX.as_secs());
        return Err(invalid(&name, what, "choose a shorter one"));
    }
    if ctx.directory().nodes().is_empty() {
        // The observers may have lost their directory. They learn that only when a data node connects.
        return Err(super::busy("no data node has registered yet".to_owned()));
    }
    let topic = topic(ctx.directory(), &name, &identity.topic, &identity.topic_id)?.id;
    let (joined_at, kafka_coordinator) = (ctx.cluster_time(), NodeId(identity.kafka_coordinator).non_zero());
    Ok((name, id, Member { name: identity.name, principal, topic, joined_at, revoke_timeout, kafka_coordinator }))
}

/// Finds a topic that is not deleted. It must have the ID `id`, unless that is empty.
pub(super) fn topic<'a>(
    directory: &'a Directory,
    name: &GroupName,
    text: &str,
    id: &[u8],
) -> Result<&'a Topic, Refusal> {
    let full_name = text.parse::<TopicName>().map_err(|_| {
        let action = "use 1 to 200 characters from A-Z a-z 0-9 . _ -, optionally prefixed by `namespace/`";
        invalid(name, "the topic name is not valid", action)
    })?;
    let refuse = |reason, what: &str, action| Refusal::new(reason, what, format!("topic {full_name}"), action);
    let topic = directory.topic_by_name(&full_name.to_string()).ok_or_else(|| {
        refuse(Reason::UnknownTopic, "there is no such topic", "check the name (`quorate topic list`)")
    })?;
    match TopicId::from_slice(id) {
        Some(id) if id != topic.id => {
            let action = "look the topic up again; the offsets of the old topic do not apply to it";
            Err(refuse(Reason::StaleIncarnation, "the topic was deleted and created again", action))
        }
        None if !id.is_empty() => Err(invalid(name, "topic_id is not 16 bytes long", "send the ID from the route")),
        _ => Ok(topic),
    }
}
