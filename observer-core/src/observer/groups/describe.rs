//! Lists and describes consumer groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_consensus::directory::{ConsumerGroup, Directory, Member, Subscription, Topic};
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{MemberId, NodeId};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;

use super::request::ensure_serving;
use super::GroupCoordinator;
use crate::observer::context::SharedState;
use crate::observer::nodes::Sessions;

impl GroupCoordinator {
    /// Lists all groups.
    pub fn list(&self, state: &SharedState, nodes: &Sessions) -> Result<v1::ListGroupsResponse, Refusal> {
        ensure_serving(state, nodes)?;
        let directory = state.directory();
        let summary = |(name, group): (&GroupName, &ConsumerGroup)| {
            let clients = group.members.keys().flat_map(|id| self.kafka_members(name, *id));
            let clients: BTreeSet<&Bytes> = clients.map(|client| &client.member_id).collect();
            v1::GroupSummary {
                name: name.to_string(),
                state: group.state().into(),
                members: if clients.is_empty() { group.members.len() } else { clients.len() } as u32,
                topics: live_topics(directory, group).into_iter().map(|(topic, _)| topic.name.clone()).collect(),
                kafka_coordinator: group.kafka_coordinator().map_or(0, NodeId::get),
            }
        };
        Ok(v1::ListGroupsResponse { groups: directory.consumer_groups().iter().map(summary).collect() })
    }

    /// The Kafka clients that a member stands for. Empty for a native member.
    fn kafka_members(&self, group: &GroupName, member: MemberId) -> &[v1::MemberDescription] {
        let session = self.groups.get(group).and_then(|sessions| sessions.session(member));
        session.map_or(&[], |session| session.kafka_members())
    }

    /// Describes one group. Its members and topics are ordered by name.
    pub fn describe(
        &self,
        state: &SharedState,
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
        let mut members = Vec::new();
        for (id, joined) in &group.members {
            let own = member((id, joined));
            let with_topic =
                |client: &v1::MemberDescription| v1::MemberDescription { topic: own.topic.clone(), ..client.clone() };
            match self.kafka_members(&name, *id) {
                [] => members.push(own),
                clients => members.extend(clients.iter().map(with_topic)),
            }
        }
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let topic = |(topic, subscription): (&Topic, &Subscription)| v1::GroupTopic {
            topic: topic.name.clone(),
            topic_id: Bytes::copy_from_slice(&topic.id.to_bytes()),
            reset_epochs: subscription.directives.iter().map(|directive| directive.reset_epoch.get()).collect(),
            last_reset: subscription.last_reset.clone(),
        };
        Ok(v1::GroupDescription {
            name: name.to_string(),
            state: group.state().into(),
            epoch: group.epoch.get(),
            members,
            kafka_coordinator: group.kafka_coordinator().map_or(0, NodeId::get),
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
