//! The groups that this node coordinates, each with its members and its leases.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::join_all;
use kafka_protocol::ResponseError;
use parking_lot::Mutex;
use quorate_proto::groups::{truncate, GroupName, GROUPS_MAX};
use quorate_proto::v1::MemberDescription;
use quorate_server::limits::{BytePermit, ByteSemaphore};
use tokio::sync::watch;
use uuid::Uuid;

use super::lease::Lease;
use super::membership::{Member, Membership};
use crate::cluster::{Cluster, Topic};
use crate::error::KafkaError;
use crate::wire::consumer::assigned_partitions;

/// The resolution of session and rebalance timeouts.
const TICK: Duration = Duration::from_millis(100);
/// Memory for the subscriptions of all members on this node.
const MEMBER_BYTES_MAX: u64 = 128 << 20;
/// The length of a member's name and principal in `quorate group describe`.
const REPORTED_NAME_MAX: usize = 100;

struct Group {
    membership: Membership,
    /// By topic ID. A request that uses a lease holds a clone.
    leases: BTreeMap<Uuid, Arc<Lease>>,
    /// The group's state and size when its members were last reported to the observers.
    reported: Option<(&'static str, usize)>,
}

fn is_needed(membership: &Membership, lease: &Lease) -> bool {
    membership.members().values().any(|member| member.profile.topics.contains(lease.topic().name.as_str()))
}

impl Group {
    /// Takes out the leases that no member and no request needs. If a lease that the members depend on has ended,
    /// another coordinator may have taken over, or the topic was deleted. The members are then removed, which makes
    /// them discard their positions and read the committed offsets again.
    fn take_unused_leases(&mut self, name: &GroupName) -> Vec<Lease> {
        if self.leases.values().any(|lease| lease.has_ended() && is_needed(&self.membership, lease)) {
            tracing::warn!(group = %name, "the group has lost a topic or its coordinator; its Kafka clients will join again");
            self.membership.dissolve();
        }
        let mut unused = Vec::new();
        for (id, lease) in std::mem::take(&mut self.leases).into_iter().filter(|(_, lease)| !lease.has_ended()) {
            let taken = if is_needed(&self.membership, &lease) { Err(lease) } else { Arc::try_unwrap(lease) };
            match taken {
                Ok(lease) => unused.push(lease),
                Err(lease) => drop(self.leases.insert(id, lease)),
            }
        }
        unused
    }

    fn report_members(&mut self) {
        let members = self.membership.members();
        if self.reported.replace((self.membership.state(), members.len()))
            == Some((self.membership.state(), members.len()))
        {
            return;
        }
        for lease in self.leases.values() {
            let topic = lease.topic();
            let subscribed = members.iter().filter(|(_, member)| member.profile.topics.contains(topic.name.as_str()));
            // However the leader has assigned them, the report lists each partition once.
            let mut unreported: Vec<bool> = vec![true; topic.partitions.len()];
            lease.report(subscribed.map(|(id, member)| describe(id, member, topic, &mut unreported)).collect());
        }
    }
}

fn describe(
    id: &str,
    Member { profile, assignment, .. }: &Member,
    topic: &Topic,
    unreported: &mut [bool],
) -> MemberDescription {
    let assigned =
        assigned_partitions(assignment.clone()).ok().and_then(|mut topics| topics.remove(topic.name.as_str()));
    let mut partitions = assigned.unwrap_or_default();
    partitions.retain(|partition| unreported.get_mut(*partition as usize).is_some_and(std::mem::take));
    partitions.sort_unstable();
    let name = format!("{}@{}", profile.instance_id.as_ref().unwrap_or(&profile.client_id), profile.host);
    MemberDescription {
        member_id: xxhash_rust::xxh3::xxh3_128(id.as_bytes()).to_be_bytes().to_vec().into(),
        name: truncate(&name.replace(char::is_control, "?"), REPORTED_NAME_MAX).to_owned(),
        principal: truncate(&profile.principal, REPORTED_NAME_MAX).to_owned(),
        joined_at_us: profile.joined_at.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as i64),
        partitions,
        ..Default::default()
    }
}

/// Members live only in this node's memory. After a restart or a takeover they are unknown, and join again.
pub(crate) struct Coordinator {
    cluster: Arc<Cluster>,
    initial_delay: Duration,
    memory: ByteSemaphore,
    groups: Mutex<HashMap<GroupName, Group>>,
    /// The node is stopping, so every group is evacuated. Changed and read under the lock of `groups`.
    is_stopping: AtomicBool,
}

impl Coordinator {
    /// Starts the task that applies the timeouts. Once `draining` is true, it evacuates the groups and then drops it.
    pub fn start(cluster: Arc<Cluster>, initial_delay: Duration, draining: watch::Receiver<bool>) -> Arc<Self> {
        let memory = ByteSemaphore::new(MEMBER_BYTES_MAX);
        let coordinator =
            Arc::new(Self { cluster, initial_delay, memory, groups: Mutex::default(), is_stopping: false.into() });
        let ticking = Arc::clone(&coordinator);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(TICK).await;
                ticking.tick();
            }
        });
        tokio::spawn(Arc::clone(&coordinator).evacuate_on_drain(draining));
        coordinator
    }

    async fn evacuate_on_drain(self: Arc<Self>, mut draining: watch::Receiver<bool>) {
        let _ = draining.wait_for(|draining| *draining).await;
        {
            let mut groups = self.groups.lock();
            self.is_stopping.store(true, Ordering::Relaxed);
            groups.values_mut().for_each(|group| group.membership.evacuate());
        }
        while self.groups.lock().values().any(|group| !group.membership.members().is_empty()) {
            tokio::time::sleep(TICK).await;
        }
    }

    fn tick(&self) {
        let mut groups = self.groups.lock();
        groups.retain(|name, group| {
            group.membership.tick(Instant::now());
            for lease in group.take_unused_leases(name) {
                tokio::spawn(lease.release());
            }
            group.report_members();
            !group.membership.members().is_empty() || !group.leases.is_empty()
        });
        let members: usize = groups.values().map(|group| group.membership.members().len()).sum();
        metrics::gauge!("quorate_kafka_groups").set(groups.len() as f64);
        metrics::gauge!("quorate_kafka_group_members").set(members as f64);
    }

    /// Reads a group's members. `None` if it has none on this node.
    pub fn inspect<T>(&self, name: &GroupName, read: impl FnOnce(&Membership) -> T) -> Option<T> {
        let groups = self.groups.lock();
        groups.get(name).map(|group| &group.membership).filter(|found| !found.members().is_empty()).map(read)
    }

    /// Changes a group's members.
    pub(super) fn update<T>(
        &self,
        name: &GroupName,
        change: impl FnOnce(&mut Membership, Instant) -> Result<T, ResponseError>,
    ) -> Result<T, KafkaError> {
        Ok(self.with_group(name, |group| change(&mut group.membership, Instant::now()))??)
    }

    /// Like [`Self::update`], for a change that the observers should learn of.
    pub(super) fn update_and_report<T>(
        &self,
        name: &GroupName,
        change: impl FnOnce(&mut Membership, Instant) -> Result<T, ResponseError>,
    ) -> Result<T, KafkaError> {
        let result = self.with_group(name, |group| {
            group.reported = None;
            change(&mut group.membership, Instant::now())
        });
        Ok(result??)
    }

    /// The group's lease on a topic. It is requested if there is none.
    pub(super) fn lease(&self, name: &GroupName, topic: &Arc<Topic>) -> Result<Arc<Lease>, KafkaError> {
        self.with_group(name, |group| {
            // The routes can show a re-created topic before the lease on its predecessor has ended.
            let is_predecessor = |old: &Arc<Lease>| old.topic().name == topic.name && old.topic().id != topic.id;
            if group.leases.values().any(|old| is_predecessor(old) && is_needed(&group.membership, old)) {
                group.membership.dissolve();
            }
            group.leases.retain(|_, old| !is_predecessor(old));
            let lease = group.leases.entry(topic.id).or_insert_with(|| {
                group.reported = None;
                Arc::new(Lease::request(&self.cluster, name, topic))
            });
            Arc::clone(lease)
        })
    }

    pub(super) fn existing_lease(&self, name: &GroupName, topic: &Topic) -> Option<Arc<Lease>> {
        self.groups.lock().get(name)?.leases.get(&topic.id).cloned()
    }

    /// Releases the leases that are no longer needed, and waits for that. A group can then be reset, deleted or joined by
    /// native members as soon as its last Kafka client has its response.
    pub(super) async fn release_unused(&self, name: &GroupName) {
        let unused = self.groups.lock().get_mut(name).map(|group| group.take_unused_leases(name));
        // Separate tasks finish the release even if the client disconnects.
        join_all(unused.into_iter().flatten().map(|lease| tokio::spawn(lease.release()))).await;
    }

    pub(super) fn reserve_memory(&self, bytes: usize) -> Result<BytePermit, KafkaError> {
        self.memory.try_acquire(bytes as u64).ok_or_else(|| ResponseError::CoordinatorNotAvailable.into())
    }

    /// A group that stays empty is removed by the next tick.
    fn with_group<T>(&self, name: &GroupName, change: impl FnOnce(&mut Group) -> T) -> Result<T, KafkaError> {
        let mut groups = self.groups.lock();
        if self.is_stopping.load(Ordering::Relaxed) && !groups.contains_key(name) {
            return Err(ResponseError::NotCoordinator.into());
        }
        if groups.len() >= GROUPS_MAX && !groups.contains_key(name) {
            return Err(ResponseError::CoordinatorNotAvailable.into());
        }
        let empty =
            || Group { membership: Membership::new(self.initial_delay), leases: BTreeMap::new(), reported: None };
        Ok(change(groups.entry(name.clone()).or_insert_with(empty)))
    }
}
