//! The drill's consumer group: member processes on this machine that read the canary topic.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_client::Client;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::measurements::{worst, Episode, Victim};
use super::Runner;
use crate::drill::report::{Check, Report};
use crate::group::{self, timing, Behaviour, GroupLoad, MemberNo};
use crate::measure::ms;
use crate::workload::LoadStats;
use crate::Error;

/// The name is fixed, so that a drill deletes the group of an earlier one that was killed.
const GROUP: &str = "chaos-canary";

/// The members of the drill's group.
pub(super) struct Consumers(GroupLoad);

impl Consumers {
    /// Starts a new group at the end of the topic, and waits until it is stable.
    pub(super) async fn start(
        runner: &Runner<'_>,
        client: &Client,
        access: &crate::cluster::ClusterAccess,
        topic: &str,
        count: u32,
    ) -> Result<Self, Error> {
        (runner.progress)(&format!("starting {count} consumers in group {GROUP}"));
        let group = GroupLoad::new(runner.binary, client, access, topic, GROUP);
        group.delete().await?;
        let started = async {
            (0..count).try_for_each(|_| group.join(Behaviour::default()).map(drop))?;
            group.wait_until_stable().await
        };
        if let Err(error) = started.await {
            // The next drill tries again.
            let _ = group.delete().await;
            return Err(error);
        }
        Ok(Self(group))
    }

    /// Selects the owner of a random partition. It prefers the partitions in `failing`, which lose their leader.
    pub(super) async fn select(&self, failing: &BTreeMap<u32, u64>, random: &mut StdRng) -> Result<Victim, Error> {
        let owners = self.0.owners().await?;
        let eligible = owners.iter().filter(|(partition, _)| failing.is_empty() || failing.contains_key(partition));
        let candidates: Vec<MemberNo> = eligible.map(|(_, (member, _))| *member).collect();
        let member = *candidates.choose(random).ok_or_else(|| Error::new("no consumer owns a canary partition"))?;
        let owned = owners.iter().filter(|(_, (owner, _))| *owner == member);
        Ok(Victim { member, partitions: owned.map(|(partition, _)| *partition).collect(), killed_at: None })
    }

    pub(super) fn kill(&self, victim: &mut Victim) {
        let at = group::now();
        victim.killed_at = self.0.kill(victim.member).then_some(at);
    }

    /// Starts a member in the place of a killed one.
    pub(super) fn replace(&self) -> Result<(), Error> {
        self.0.join(Behaviour::default()).map(drop)
    }

    /// Why the group is not stable, if it is not.
    pub(super) async fn problem(&self) -> Option<String> {
        self.0.owners().await.err().map(|error| error.to_string())
    }

    /// Lets the group catch up, unless the drill was aborted, and adds its audit and its times to the report.
    /// `origin` is the start of the load as a reading of [`group::now`].
    pub(super) async fn audit(&self, load: &LoadStats, origin: Duration, episodes: &[Episode], report: &mut Report) {
        let lag = if report.aborted.is_none() { self.0.drain().await } else { None };
        let end = group::now();
        let (audit, findings) = self.0.finish(&load.ledger, lag).await;
        report.group_audit = Some(audit);
        report.findings.extend(findings);

        let (events, measured) = (self.0.events(), &mut report.measured);
        let takeover =
            |victim: &Victim| timing::takeover(&events, victim.member, &victim.partitions, victim.killed_at?).map(ms);
        measured.takeover_ms = worst(episodes.iter().filter_map(|episode| episode.consumer.as_ref()).map(takeover));
        let pause = |episode: &Episode| {
            let period = origin + episode.active.start..episode.recovered.map_or(end, |at| origin + at);
            timing::longest_pause(&events, &period, |partition| !episode.victim_terms.contains_key(&partition))
        };
        measured.unmoved_pause_ms = episodes.iter().filter_map(pause).max().map(ms);
        let commits = load.acks.iter().flatten().map(|ack| (ack.index, origin + ack.at));
        measured.effect_gap_ms = timing::effect_gap(&events, commits, end).map(ms);
    }

    /// Ends the members and deletes the group.
    pub(super) async fn delete(self) -> Check {
        super::checks::group_deleted(GROUP, self.0.delete().await)
    }
}
