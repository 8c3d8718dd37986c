//! Lists and describes consumer groups.

use bytes::Bytes;
use quorate_proto::groups::GroupName;
use quorate_proto::ids::MemberId;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::request::ensure_serving;
use super::GroupCoordinator;
use crate::directory::{ConsumerGroup, Directory, Member, Subscription, Topic};
use crate::observer::context::SharedState;
use crate::observer::nodes::Sessions;
use crate::policy::Policy;

/// Lists all groups.
pub fn list<P: Policy>(state: &SharedState<P>, nodes: &Sessions) -> Result<v1::ListGroupsResponse, Refusal> {
    ensure_serving(state, nodes)?;
    let directory = state.directory();
    let summary = |(name, group): (&GroupName, &ConsumerGroup)| v1::GroupSummary {
        name: name.to_string(),
        state: group.state().into(),
        members: group.members.len() as u32,
        topics: live_topics(directory, group).into_iter().map(|(topic, _)| topic.name.clone()).collect(),
    };
    Ok(v1::ListGroupsResponse { groups: directory.consumer_groups().iter().map(summary).collect() })
}

impl GroupCoordinator {
    /// Describes one group. Its members and topics are ordered by name.
    pub fn describe<P: Policy>(
        &self,
        state: &SharedState<P>,
        now: BootTime,
        nodes: &Sessions,
        name: &str,
    ) -> Result<v1::GroupDescription, Refusal> {
        ensure_serving(state, nodes)?;
        let (directory, name) = (state.directory(), name.parse::<GroupName>()?);
        let group = directory.consumer_groups().find(&name)?;
        let grants = group.grants_by_member();
        let member = |(id, member): (&MemberId, &Member)| {
            let session = self.groups.get(&name).and_then(|sessions| sessions.session(*id));
            let silence = session.map(|session| session.silence(self.clock.read(now))).unwrap_or_default();
            let partitions = |revoked: bool| {
                let all = grants.get(id).into_iter().flatten();
                all.filter(|(_, owner)| owner.revoked.is_some() == revoked).map(|(grant, _)| grant.partition).collect()
            };
            v1::MemberDescription {
                member_id: Bytes::copy_from_slice(&id.to_bytes()),
                name: member.name.clone(),
                principal: member.principal.clone(),
                topic: directory.topic(member.topic).map(|topic| topic.name.clone()).unwrap_or_default(),
                joined_at_us: member.joined_at.0,
                silent_ms: u64::try_from(silence.as_millis()).unwrap_or(u64::MAX),
                partitions: partitions(false),
                revoking: partitions(true),
                slow: session.map(|session| session.slow().to_vec()).unwrap_or_default(),
            }
        };
        let mut members: Vec<v1::MemberDescription> = group.members.iter().map(member).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let topic = |(topic, subscription): (&Topic, &Subscription)| v1::GroupTopic {
            topic: topic.name.clone(),
            topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
            reset_epoch: subscription.reset_epoch.get(),
            last_reset: subscription.last_reset.clone(),
        };
        Ok(v1::GroupDescription {
            name: name.to_string(),
            state: group.state().into(),
            epoch: group.epoch.get(),
            members,
            topics: live_topics(directory, group).into_iter().map(topic).collect(),
        })
    }
}

/// The group's topics that are not deleted, ordered by name.
fn live_topics<'a>(directory: &'a Directory, group: &'a ConsumerGroup) -> Vec<(&'a Topic, &'a Subscription)> {
    let all = group.topics.iter().filter_map(|(id, subscription)| Some((directory.topic(*id)?, subscription)));
    let mut live: Vec<_> = all.filter(|(topic, _)| topic.deleted.is_none()).collect();
    live.sort_by_key(|(topic, _)| &topic.name);
    live
}
