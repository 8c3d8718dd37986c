//! The faults of members, and the operator who resets, restores, deletes and requeues (protocol G3).

use std::time::Duration;

use bytes::Bytes;
use quorate_client::core::start_at::StartAt;
use quorate_node_core::node::OffsetsCall;
use quorate_observer_core::observer::event::AdminRequest;
use quorate_proto::groups::GroupName;
use quorate_proto::ids::{Offset, RaftGroupId};
use quorate_proto::v1;

use crate::checker::groups::Cursor;
use crate::model::network::Host;
use crate::plan::{Exit, GroupAction, GroupOperation, Target};
use crate::time::Instant;
use crate::world::payload::ConsumerEvent;
use crate::world::{Event, World, TOPIC};

/// A member must keep its session through a pause or a cut that is shorter than this.
const HARMLESS_ABSENCE: Duration = Duration::from_secs(1);
/// How far a seek or a reset goes back at most, in records.
const REWIND_MAX: u64 = 60;

impl World {
    pub(super) fn on_group_action(&mut self, action: GroupAction) {
        self.log(format_args!("ACTION {action:?}"));
        let name = |group: &str| group.parse::<GroupName>().expect("a valid name");
        match action {
            GroupAction::Stop(host, exit, down) => self.stop_member(host, exit, down),
            GroupAction::Pause(host, duration) => {
                self.note_absence(host, duration);
                let until = self.now + duration;
                self.member_host(host).process.iter_mut().for_each(|member| member.paused_until = until);
            }
            GroupAction::Isolate(host, duration) => {
                self.note_absence(host, duration);
                self.isolate(Target::Host(Host::Member(host)), duration);
            }
            GroupAction::Seek(host) => self.seek(host),
            GroupAction::Requeue(group) => self.requeue(name(group)),
            GroupAction::Administer(group, GroupOperation::Delete) => {
                let request = v1::DeleteGroupRequest { group: group.into(), ..Default::default() };
                self.send_admin_request(&AdminRequest::DeleteGroup(Box::new(request)));
            }
            GroupAction::Administer(group, operation) => {
                if self.preview_reset(&name(group), operation == GroupOperation::Undo).is_none() {
                    self.coverage.count("reset previews refused");
                }
            }
        }
    }

    fn note_absence(&mut self, host: u64, duration: Duration) {
        if duration < HARMLESS_ABSENCE {
            return;
        }
        // A join from before the absence may be committed, and the stream's end noticed, after it.
        let until = self.now + duration + HARMLESS_ABSENCE;
        let host = self.consumers.hosts.get_mut(&host).expect("member hosts are fixed");
        host.absent_until = host.absent_until.max(until);
        host.process.iter().for_each(|member| self.checkers.groups.stability.on_absent(member.id, until));
    }

    fn stop_member(&mut self, number: u64, exit: Exit, down: Duration) {
        let now = self.now;
        let host = self.member_host(number);
        host.down_until = host.down_until.max(now + down);
        let (clock, restart) = (host.clock.read(now), host.down_until);
        let Some(mut member) = host.process.take() else {
            return self.at(restart, Event::Consumer(ConsumerEvent::Start(number)));
        };
        match exit {
            Exit::Close if member.paused_until <= now => member.core.close(clock),
            Exit::Drop if member.paused_until <= now => member.core.abort(clock),
            _ => return self.end_member(&member, exit),
        }
        self.checkers.groups.stability.on_absent(member.id, Instant(u64::MAX));
        self.member_host(number).process = Some(member);
        self.run_member(number);
    }

    /// Advances the members' clocks, as [`Self::suspend_all`] does for the other hosts.
    pub(crate) fn suspend_members(&mut self, duration: Duration) {
        for host in self.consumers.hosts.keys().copied().collect::<Vec<_>>() {
            self.member_host(host).clock.suspend(duration);
            self.run_member(host);
        }
    }

    fn seek(&mut self, number: u64) {
        let (now, back) = (self.now, self.rng.between(0, REWIND_MAX));
        let host = self.consumers.hosts.get_mut(&number).expect("member hosts are fixed");
        let Some(member) = host.process.as_mut().filter(|member| member.paused_until <= now) else { return };
        let Some(owned) = member.core.status().pop() else { return };
        let to = Offset(owned.committed.unwrap_or_default().get().saturating_sub(back));
        member.core.seek(host.clock.read(now), owned.partition, StartAt::Offset(to));
        self.coverage.count("seeks");
        self.run_member(number);
    }

    fn requeue(&mut self, group: GroupName) {
        if self.groups.is_empty() {
            return;
        }
        let cursor = Cursor { partition: *self.rng.pick(&self.groups), group };
        let leader = self.checkers.serving.holder(self.now, cursor.partition);
        let Some((leader, offset)) = leader.zip(self.checkers.groups.dead_letters.last(&cursor)) else { return };
        self.checkers.groups.on_requeue_sent(&cursor, offset);
        let request =
            v1::RequeueRequest { group: cursor.group.to_string(), offset: offset.get(), ..Default::default() };
        self.post_offsets_call(leader, cursor.partition, OffsetsCall::Requeue(request));
    }

    /// Reads the group's offsets from the partitions' leaders. `None` if one has no leader.
    fn read_offsets(&self, group: &GroupName) -> Option<Vec<v1::PartitionReset>> {
        let read = |(partition, id): (u32, &RaftGroupId)| {
            let leader = self.checkers.serving.holder(self.now, *id)?;
            let state = self.nodes[&leader].process.as_ref()?.core.state_machine(*id)?;
            let v1::DescribeOffsetsResponse { progress, low_watermark, high_watermark, .. } =
                state.offsets().describe(group, state.bounds(), &Default::default());
            let before = progress?.offset;
            Some(v1::PartitionReset { partition, before, after: None, low_watermark, high_watermark, skip: None })
        };
        (0..).zip(&self.groups).map(read).collect()
    }

    /// Gets a plan, and schedules its execution. `None` if there is none.
    fn preview_reset(&mut self, group: &GroupName, undo: bool) -> Option<()> {
        let (mut partitions, leader) = (self.read_offsets(group)?, self.observer_leader()?);
        let (topic, observer) = (self.newest_routes.as_ref()?.1.id, self.observers.get_mut(&leader)?);
        let (clock, core) = (observer.clock.read(self.now), &mut observer.process.as_mut()?.core);
        let latest =
            core.directory().consumer_groups().get(group).and_then(|g| g.topics.get(&topic)?.last_reset.clone());
        let reversed = if undo { latest?.partitions } else { Vec::new() };
        partitions.retain_mut(|reset| {
            if undo {
                let old = reversed.iter().find(|old| old.partition == reset.partition);
                reset.after = old.and_then(|old| old.before);
                return old.is_some();
            }
            let lowest = reset.high_watermark.saturating_sub(REWIND_MAX).max(reset.low_watermark);
            let stuck = reset.before.filter(|offset| (reset.low_watermark..reset.high_watermark).contains(offset));
            match (self.rng.between(0, 5), stuck) {
                (0, _) => return false,
                (1, Some(offset)) => reset.after = Some(offset + 1),
                (2, Some(offset)) => {
                    reset.after = Some(offset);
                    reset.skip = Some(offset);
                }
                _ => reset.after = Some(self.rng.between(lowest, reset.high_watermark)),
            }
            true
        });
        let request = v1::ResetGroupRequest {
            group: group.to_string(),
            topic: TOPIC.to_owned(),
            topic_id: Bytes::copy_from_slice(&topic.to_bytes()),
            target: "random".to_owned(),
            undo,
            partitions,
            ..Default::default()
        };
        let request = v1::ResetGroupRequest { plan: core.plan_group_reset(clock, &request).ok()?.plan, ..request };
        let review = self.rng.duration(Duration::from_millis(1), Duration::from_millis(50));
        self.after(review, Event::Consumer(ConsumerEvent::ExecuteReset(Box::new(request))));
        Some(())
    }

    pub(super) fn execute_reset(&mut self, request: v1::ResetGroupRequest) {
        let Some(read) = self.read_offsets(&request.group.parse().expect("a valid name")) else { return };
        let again = |old: &v1::PartitionReset| v1::PartitionReset { skip: old.skip, ..read[old.partition as usize] };
        let partitions = request.partitions.iter().map(again).collect();
        let request = Box::new(v1::ResetGroupRequest { partitions, ..request });
        self.send_admin_request(&AdminRequest::ResetGroup(request));
    }
}
