//! A random walk with partitions, crashes, slow disks, pauses and careless permits. Two replicas must never serve at
//! the same time, and state machines must never disagree. It is a quick check; the simulator is the thorough one.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::control::LeadershipEnd;
use quorate_proto::ids::{Incarnation, ReplicaId, Term};

use super::harness::Cluster;
use crate::effect::ReplicaEffect;
use crate::replica::Mode;
use crate::rule::Rule;

struct Random(u64);

impl Random {
    fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % n
    }
}

struct Walk {
    cluster: Cluster,
    random: Random,
    epoch: u64,
    ended: BTreeMap<u64, (Term, Incarnation)>,
    agreed: BTreeMap<u64, Bytes>,
    proposed: u64,
    checked_len: BTreeMap<u64, usize>,
    violations: usize,
}

impl Walk {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::new(Mode::Governed, 3);
        cluster.cache_bytes = 200;
        cluster.ticks_when_due = seed % 2 == 1;
        Self {
            cluster,
            random: Random(seed),
            epoch: 0,
            ended: BTreeMap::new(),
            agreed: BTreeMap::new(),
            proposed: 0,
            checked_len: BTreeMap::new(),
            violations: 0,
        }
    }

    fn collect_releases(&mut self) {
        for id in 1..=3 {
            for effect in self.cluster.take_effects(id) {
                if let ReplicaEffect::Released { term, .. } = effect {
                    let known = self.ended.entry(id).or_default();
                    known.0 = known.0.max(term);
                }
            }
        }
    }

    fn issue_permit(&mut self) {
        self.epoch += 1;
        let mut basis = Vec::new();
        for (&id, &(term, incarnation)) in &self.ended {
            basis.push(LeadershipEnd::Released { replica: ReplicaId(id), term });
            basis.push(LeadershipEnd::Dead { replica: ReplicaId(id), incarnation });
        }
        let candidate = 1 + self.random.below(3);
        if self.random.below(4) > 0 {
            self.cluster.permit(self.epoch, candidate, &basis, false);
        } else {
            // At first only the candidate receives the permit.
            let permit = self.cluster.make_permit(self.epoch, candidate, &basis, false);
            if self.cluster.nodes[&candidate].replica.is_some() {
                self.cluster.with_replica(candidate, |r, now, out| r.on_permit(now, permit, out));
            }
        }
    }

    fn inject_fault(&mut self) {
        let (a, b) = (1 + self.random.below(3), 1 + self.random.below(3));
        match self.random.below(10) {
            0..=1 if a != b => drop(self.cluster.cut_links.insert((a, b))),
            2..=3 => self.cluster.cut_links.clear(),
            4 => {
                if self.cluster.nodes[&a].replica.is_some() {
                    self.cluster.crash(a);
                    let known = self.ended.entry(a).or_default();
                    if self.random.below(2) == 0 {
                        known.1 = Incarnation(self.cluster.nodes[&a].incarnation);
                    }
                }
            }
            5..=6 => {
                if self.cluster.nodes[&a].replica.is_none() {
                    self.cluster.start(a).expect("an intact disk is never quarantined");
                }
            }
            7 => self.cluster.nodes.get_mut(&a).unwrap().hold_flush = true,
            8 => {
                self.cluster.nodes.get_mut(&a).unwrap().hold_flush = false;
                self.cluster.flush(a);
            }
            _ => self.checkpoint(a),
        }
    }

    fn checkpoint(&mut self, id: u64) {
        let Some(replica) = &self.cluster.nodes[&id].replica else { return };
        if replica.applied_index() <= replica.persisted_index() {
            self.cluster.checkpoint(id);
        }
    }

    fn check(&mut self) {
        if self.cluster.serving().len() > 1 {
            self.violations += 1;
        }
        for id in self.cluster.alive() {
            let state_machine = &self.cluster.nodes[&id].state_machine;
            let from = self.checked_len.get(&id).copied().filter(|&n| n <= state_machine.len()).unwrap_or(0);
            for (index, data) in &state_machine[from..] {
                let agreed = self.agreed.entry(*index).or_insert_with(|| data.clone());
                assert_eq!(agreed, data, "replica {id} differs at {index}");
            }
            self.checked_len.insert(id, state_machine.len());
        }
    }

    fn run(&mut self, steps: u64) {
        for step in 0..steps {
            if self.random.below(8) == 0 {
                self.inject_fault();
            }
            // Permits are issued even while a leader serves. The vote gate must prevent a second one.
            if step % 25 == 0 && (self.cluster.serving().is_empty() || self.random.below(2) == 0) {
                self.issue_permit();
            }
            if let Some(leader) = self.cluster.leader() {
                self.proposed += 1;
                let data = Bytes::from(format!("{}", self.proposed));
                let _ = self.cluster.with_replica(leader, |r, now, out| r.propose(now, data, out));
            }
            self.cluster.run(10 + 10 * self.random.below(4));
            self.collect_releases();
            self.check();
        }
    }

    /// Removes all faults. The cluster must serve again, and all replicas must agree.
    fn heal(&mut self, seed: u64) {
        self.cluster.cut_links.clear();
        for id in 1..=3 {
            self.cluster.nodes.get_mut(&id).unwrap().hold_flush = false;
            self.cluster.flush(id);
            if self.cluster.nodes[&id].replica.is_none() {
                self.cluster.start(id).unwrap();
            }
        }
        for _ in 0..30 {
            self.cluster.run(500);
            self.collect_releases();
            self.check();
            if self.cluster.serving().len() == 1 {
                break;
            }
            self.issue_permit();
        }
        assert_eq!(self.cluster.serving().len(), 1, "seed {seed} serves again");
        let leader = self.cluster.leader().unwrap();
        self.cluster.propose(leader, "last");
        self.cluster.run(3000);
        for id in 1..=3 {
            let replica = self.cluster.replica(id);
            assert_eq!(
                self.cluster.values(id).last().map(String::as_str),
                Some("last"),
                "seed {seed}: {replica:?} caught up"
            );
        }
        self.check();
    }
}

/// The number of seeds. Set `QUORATE_WALKS` to run more.
fn seeds(usual: u64) -> u64 {
    std::env::var("QUORATE_WALKS").ok().and_then(|n| n.parse().ok()).unwrap_or(usual)
}

#[test]
fn one_leader_serves_replicas_agree_and_the_cluster_recovers() {
    for seed in 0..seeds(40) {
        let mut walk = Walk::new(seed);
        walk.run(300);
        assert_eq!(walk.violations, 0, "seed {seed}");
        walk.heal(seed);
    }
}

/// The lease can hide bugs in the vote gate, so the rules must hold without it.
#[test]
fn at_most_one_leader_serves_even_without_leases() {
    for seed in 0..seeds(30) {
        let _disabled = Rule::Lease.disable();
        let mut walk = Walk::new(seed + 5000);
        walk.run(300);
        assert_eq!(walk.violations, 0, "seed {seed}");
    }
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let trace = |seed| {
        let mut walk = Walk::new(seed);
        walk.run(200);
        (walk.agreed, walk.epoch, walk.cluster.now)
    };
    assert_eq!(trace(3), trace(3));
}

#[test]
fn two_leaders_serve_without_the_silence_rule() {
    let found = (0..60).any(|seed| {
        let _disabled = Rule::LeaderSilence.disable();
        let mut walk = Walk::new(seed);
        walk.run(200);
        walk.violations > 0
    });
    assert!(found, "the walk did not detect the mutant");
}
