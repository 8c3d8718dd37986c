//! The break-glass permit (B2, V4): an operator names the log that is to be the truth, after seeing all of them.
//!
//! Two calls: without a plan token the exact effect is shown, with a token that stands for it; with the token it is done, if
//! nothing has moved since. The token is a digest of what the effect rests on, so any observer leader can check it, and a
//! restart forgets none. Where only one replica is left that could vote, the permit makes it the whole membership: the others are
//! given up, and made anew from it. It is refused unless the partition needs an operator; everything else of the vote gate stays in force.

use std::fmt::Write as _;
use std::time::Duration;

use quorate_proto::control::{ChangePhase, Permit, PermitKind, Role};
use quorate_proto::ids::{NodeId, OperationId, PartitionNo, ReplicaId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};

use crate::observer::core::{ObserverCore, Out};
use crate::arbiter::{present, serving_leader, NEEDS_OPERATOR};
use crate::directory::CommandKind;
use crate::policy::Policy;

/// A plan is good for so many minutes.
const VALID_MINUTES: i64 = 10;
const MINUTE_US: i64 = 60_000_000;
/// A permit that was proposed is applied after so long, as a rule.
const LOGGED: Duration = Duration::from_millis(100);

/// What a break-glass permit would do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BreakGlassPlan {
    /// Stands for it: give it back to execute.
    pub token: String,
    /// The effect, line by line: every known log, and what is given up.
    pub effect: Vec<String>,
    permit: Permit,
    rests_on: String,
}

/// The token of a plan that was shown in this minute of cluster time.
pub(in crate::observer) fn token_at(rests_on: &str, minute: i64) -> String {
    let digest = blake3::hash(format!("{rests_on} minute {minute}").as_bytes()).to_hex();
    let digits = digest.as_str()[..6].to_uppercase();
    format!("{}-{}", &digits[..4], &digits[4..])
}

/// The token stands for what rests on this, and is not too old.
///
/// # Errors
/// `PLAN_STALE` with `because`: what may have changed since the plan was shown.
pub(in crate::observer) fn stands(
    rests_on: &str,
    token: &str,
    minute: i64,
    (subject, because): (&str, &str),
) -> Result<(), Refusal> {
    let given = token.trim().to_uppercase();
    if (0..=VALID_MINUTES).any(|ago| token_at(rests_on, minute - ago) == given) {
        return Ok(());
    }
    let what = format!("plan {token} does not stand for what would happen now ({because})");
    let action = "call again without a plan, and look at what it shows";
    Err(Refusal::new(Reason::PlanStale, what, subject, action))
}

/// Minute of cluster time.
pub(in crate::observer) fn minute(time: LogTime) -> i64 {
    time.0.div_euclid(MINUTE_US)
}

impl<P: Policy> ObserverCore<P> {
    /// What a break-glass permit for the replica on `node` would do now.
    ///
    /// # Errors
    /// `NOT_LEADER`; `INVALID_ARGUMENT`; `REFUSED_UNSAFE` while the partition does not need an operator.
    pub fn break_glass_plan(
        &self,
        now: BootTime,
        place: (&str, PartitionNo),
        node: &str,
    ) -> Result<BreakGlassPlan, Refusal> {
        let subject = format!("{}/{}, {node}", place.0, place.1.get());
        if !self.leading {
            return Err(self.not_leading(subject));
        }
        let (partition, node) = (self.named(place)?, self.node_id(node)?);
        let scene = self.scene(now);
        let refuse =
            |what: String, action: &str| Err(Refusal::new(Reason::RefusedUnsafe, what, subject.clone(), action));
        if serving_leader(&scene, partition).is_some() {
            return refuse("a leader serves".to_owned(), "nothing is to be done");
        }
        let stuck = self.arbiter.stuck_for(partition.group, now).unwrap_or_default();
        if stuck < NEEDS_OPERATOR {
            let left = (NEEDS_OPERATOR - stuck).as_secs() + 1;
            let action = "let it elect by itself, `quorate why` says what it waits for; repeat the call if it cannot";
            return refuse(format!("the partition does not need an operator (yet: {left} s)"), action);
        }
        // What is being promoted may be a voter already, by the membership that counts.
        let promoted = partition.change.filter(|change| change.phase == ChangePhase::Promote);
        let members = || promoted.map(|change| (change.add, change.node)).into_iter().chain(partition.replicas.clone());
        let Some(replica) = members().find(|(_, on)| *on == node).map(|(replica, _)| replica) else {
            return refuse("that node holds no replica of it".to_owned(), "name one that `partition describe` lists");
        };
        if partition.lost.contains(&replica) {
            let what = "its log is gone, or was given up".to_owned();
            return refuse(what, "name the node whose log is left");
        }
        let Some(seen) = scene.view.report(&self.directory, partition.group, replica, node) else {
            return refuse("that node does not report the replica".to_owned(), "start the node, or name another one");
        };
        if seen.report.role == Role::Quarantined {
            return refuse("its data are damaged: it cannot lead".to_owned(), "name another one");
        }
        // Their votes count once the truth is named, whatever their own logs lost; a replica that is gone has none.
        let votes = |(member, on): &(ReplicaId, NodeId)| present(&scene, partition, *member, *on).is_some();
        if !votes(&(replica, node)) {
            return refuse("that node is not heard now".to_owned(), "start the node, or name another one");
        }
        let alone = partition.alone.is_some() || members().filter(votes).count() < partition.majority();
        let incarnation = scene.view.node(node).map(|view| view.incarnation).unwrap_or_default();
        let mut effect = Vec::new();
        let mut rests_on = format!("{} {} {}", self.cfg.cluster, partition.group, partition.config_version);
        for (member, on) in &partition.replicas {
            let name = self.node_name(*on);
            let chosen = if *member == replica { "  <- is the truth from then on" } else { "" };
            let line = match scene.view.report(&self.directory, partition.group, *member, *on) {
                Some(seen) => {
                    let (term, index) = (seen.report.last_term, seen.report.last_index);
                    let suspect = if seen.report.suspect_log { ", suspect" } else { "" };
                    // Writing to a String does not fail.
                    let _ = write!(rests_on, " {member} {term} {index}");
                    format!("{name}: log up to {index} of {term}{suspect}{chosen}")
                }
                None => format!("{name}: its log is not known{chosen}"),
            };
            effect.push(line);
        }
        // Who is heard changes by itself: nobody may be given up whom the plan did not show as given up.
        let _ = write!(rests_on, " {replica} {incarnation} alone {alone}");
        effect.push("Committed records that the chosen log lacks are lost for good.".to_owned());
        if alone {
            let others = partition.replicas.iter().filter(|(member, _)| *member != replica);
            let others: Vec<String> = others.map(|(_, on)| self.node_name(*on)).collect();
            let others = others.join(" and ");
            effect.push(format!(
                "It goes on alone. {others} are given up, also if their disks come back: start them first if that is possible, \
                 and make sure that they do not run unseen."
            ));
            effect.push(
                "New replicas are made from it on their nodes, or on others, as soon as these are there.".to_owned(),
            );
        }
        let permit = Permit {
            group: partition.group,
            epoch: partition.permit_epoch.next(),
            candidate: replica,
            candidate_incarnation: incarnation,
            config_version: partition.config_version,
            basis: Vec::new(),
            clear: false,
            open: Vec::new(),
            flushed: Vec::new(),
            kind: if alone { PermitKind::Alone } else { PermitKind::BreakGlass },
            planned: None,
        };
        let token = token_at(&rests_on, minute(self.clock.read(now)));
        Ok(BreakGlassPlan { token, effect, permit, rests_on })
    }

    /// Executes a plan: the permit is logged with its audit record.
    #[allow(clippy::too_many_arguments)]
    pub(in crate::observer) fn break_glass(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        place: (&str, PartitionNo),
        node: &str,
        (token, principal): (&str, String),
        out: &mut Out,
    ) -> Result<(), Refusal> {
        let plan = self.break_glass_plan(now, place, node)?;
        let subject = format!("{}/{}, {node}", place.0, place.1.get());
        let because = "the logs moved, or it is too old";
        stands(&plan.rests_on, token, minute(self.clock.read(now)), (&subject, because))?;
        // The arbiter goes on permitting whoever is left, and what it has proposed takes the epoch of this permit (P1).
        if self.arbiter.is_pending(plan.permit.group) {
            let what = "another permit for the partition is being logged";
            let busy = Refusal::new(Reason::Busy, what, subject, "repeat the call with the same plan");
            return Err(busy.retry_after(LOGGED));
        }
        let command = CommandKind::BreakGlass { permit: plan.permit, principal, effect: plan.effect.join("; ") };
        self.propose_admin(now, OperationId::NONE, command, ticket, subject, out)
    }
}
