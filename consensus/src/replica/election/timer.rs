//! Drives raft-rs's tick clock and owns the election timeout.
//!
//! - In a partition the timeout never fires inside raft-rs. It only requests a permit from the observers (protocol V4).
//! - raft-rs draws its timeouts from a thread-local generator. They are overridden before each tick with values from a
//!   counter-based generator, so that a run is reproducible.
//! - An idle follower (one that hears its leader) skips ticks, and counts the silence when it stops being idle.

use std::time::Duration;

use quorate_proto::time::BootTime;
use raft::StateRole;

use crate::effect::ReplicaEffect;
use crate::replica::raft_node::{Effects, RaftNode};
use crate::replica::ticks::{election_bounds, tick_after, tick_of, ticks_in, vote_ticks};

/// Maximum number of missed ticks that are made up for. A longer pause of this process is no reason to time out.
pub const MAX_LATE_TICKS: u32 = 3;
/// An idle follower wakes up once in this many ticks, for its periodic checks.
const IDLE_TICKS: u32 = 10;

pub struct ElectionTimer {
    next_tick: BootTime,
    /// The replica was an idle follower at the last tick.
    was_idle: bool,
    /// The current election timeout, in ticks.
    timeout: usize,
    draws: u64,
    wants_permit: bool,
}

impl ElectionTimer {
    pub fn new(raft: &RaftNode, now: BootTime) -> Self {
        let timeout = staggered(raft, election_bounds(&raft.cfg).clamp(raft.cfg.election_ticks));
        Self { next_tick: tick_after(&raft.cfg, now), was_idle: false, timeout, draws: 0, wants_permit: false }
    }

    pub fn next_tick(&self) -> BootTime {
        self.next_tick
    }

    /// True if the timeout has fired and no leader was heard since.
    pub fn wants_permit(&self) -> bool {
        self.wants_permit
    }

    pub fn cancel_permit_request(&mut self) {
        self.wants_permit = false;
    }

    /// The next tick that has work to do. The ticks before it can be made up for then.
    pub fn deadline(&self, raft: &RaftNode, is_idle: bool) -> BootTime {
        let skippable = |timeout: usize, elapsed: usize| {
            u32::try_from(timeout.saturating_sub(elapsed + 1)).map_or(0, |ticks| ticks.min(MAX_LATE_TICKS - 1))
        };
        let core = &raft.raw.raft;
        let skipped = match core.state {
            _ if is_idle => IDLE_TICKS - 1,
            StateRole::Leader => skippable(core.heartbeat_timeout(), core.heartbeat_elapsed()),
            // The request for a permit depends on more than this clock.
            _ if raft.is_governed() => 0,
            _ => skippable(self.timeout, core.election_elapsed),
        };
        self.next_tick + tick_of(&raft.cfg) * skipped
    }

    /// Skips the due ticks of an idle follower. When it stops being idle, its timeout counts from `leader_contact`.
    pub fn set_idle(&mut self, raft: &mut RaftNode, now: BootTime, is_idle: bool, leader_contact: Option<BootTime>) {
        if is_idle {
            self.next_tick = tick_after(&raft.cfg, now);
        } else if self.was_idle {
            let silence = leader_contact.map_or(Duration::ZERO, |at| now.since(at));
            raft.raw.raft.election_elapsed = ticks_in(silence, tick_of(&raft.cfg));
        }
        self.was_idle = is_idle;
    }

    /// Moves the next tick past `now`, and returns the number of ticks that raft-rs must count.
    pub fn take_due_ticks(&mut self, raft: &RaftNode, now: BootTime) -> u32 {
        let mut due = 0;
        while now >= self.next_tick && due < MAX_LATE_TICKS {
            self.next_tick += tick_of(&raft.cfg);
            due += 1;
        }
        if now >= self.next_tick {
            self.next_tick = tick_after(&raft.cfg, now);
        }
        due
    }

    /// Counts one tick. `may_campaign` applies only to a self-electing group.
    pub fn tick(&mut self, raft: &mut RaftNode, is_installing: bool, may_campaign: bool, out: &mut Effects) {
        let is_leader = raft.state() == StateRole::Leader;
        if !is_leader && is_installing {
            // raft-rs would panic if an election started while a snapshot is installed.
            return;
        }
        if !is_leader && raft.is_governed() {
            let core = &mut raft.raw.raft;
            core.election_elapsed += 1;
            if core.election_elapsed >= self.timeout && core.promotable() {
                core.election_elapsed = 0;
                self.draw_timeout(raft);
                self.wants_permit = true;
                out.push(ReplicaEffect::RequestPermit);
            }
            return;
        }
        if !is_leader && !may_campaign {
            raft.raw.raft.election_elapsed = 0;
            return;
        }
        raft.raw.raft.set_randomized_election_timeout(self.timeout);
        if !is_leader && raft.raw.raft.election_elapsed + 1 >= self.timeout {
            self.draw_timeout(raft);
        }
        raft.raw.tick();
    }

    /// Draws the next election timeout with splitmix64.
    pub fn draw_timeout(&mut self, raft: &RaftNode) {
        self.draws += 1;
        if self.draws == 1 {
            // The owner drew the first timeout.
            return;
        }
        let (cfg, bounds) = (&raft.cfg, election_bounds(&raft.cfg));
        let seed = cfg.me.0.rotate_left(32) ^ cfg.group.0 ^ (cfg.election_ticks as u64).rotate_left(48);
        let mut z = seed.wrapping_add(self.draws.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^= z >> 31;
        let width = (bounds.high - bounds.low) as u64;
        self.timeout = staggered(raft, bounds.low + usize::try_from(z % width).unwrap_or(0));
    }
}

/// Keeps the timeouts of self-electing voters apart. Partitions do not need that: a permit names one candidate (P1).
fn staggered(raft: &RaftNode, drawn: usize) -> usize {
    let voters = raft.members.voters();
    match voters.iter().position(|voter| *voter == raft.me()) {
        Some(rank) if !raft.is_governed() => {
            election_bounds(&raft.cfg).stagger(drawn, vote_ticks(&raft.cfg), (rank, voters.len()))
        }
        _ => drawn,
    }
}
