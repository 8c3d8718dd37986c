//! The finalized feature level (`3-architecture`, "Change"): nobody proposes above it, so that an upgrade can be undone until
//! an operator finalizes it. A cluster without topics has nothing to go back to: the first one begins at what all understand.

use quorate_proto::entry::FIRST_LEVEL;
use quorate_proto::ids::{FeatureLevel, NodeId, OperationId, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1::Reason;

use crate::observer::core::{ObserverCore, Out};
use crate::observer::log::pending::Pending;
use crate::observer::ObserverEffect;
use crate::directory::CommandKind;
use crate::policy::Policy;

const SUBJECT: &str = "the cluster";

impl<P: Policy> ObserverCore<P> {
    /// Highest level of each observer and data node, with its name. One that never said it has the first.
    fn levels(&self, now: BootTime) -> Vec<(String, FeatureLevel)> {
        let own = self.cfg.node();
        let observers = self.cfg.members.iter().map(|member| {
            let known = self.view.observers(now).find(|(info, _)| info.node == *member).map(|(info, _)| info);
            let info = if *member == own { Some(&self.cfg.me) } else { known };
            info.map_or_else(|| (member.to_string(), FIRST_LEVEL), |info| (info.name.clone(), info.level))
        });
        // A node that is away and holds nothing may be gone for good. If it comes back with an old version it is refused.
        let holds = |id: &NodeId| self.directory.partitions().values().any(|p| p.replica_on(*id).is_some());
        let there = |id: &NodeId| self.view.node(*id).is_some_and(|view| view.session.is_some()) || holds(id);
        let registered = self.directory.nodes().iter().filter(|(id, _)| there(id)).map(|(_, node)| &node.registered);
        let nodes = registered.map(|node| (node.name.clone(), node.level));
        observers.chain(nodes).map(|(name, level)| (name, level.max(FIRST_LEVEL))).collect()
    }

    fn common_level(&self, now: BootTime) -> FeatureLevel {
        self.levels(now).into_iter().map(|(_, level)| level).min().unwrap_or(FIRST_LEVEL)
    }

    pub(in crate::observer) fn raise_level_for_the_first_topic(&mut self, now: BootTime, out: &mut Out) {
        let level = self.common_level(now);
        if self.directory.is_blank() && level > self.directory.level() {
            self.propose(now, CommandKind::Finalize(level), Pending::Plain, out);
        }
    }

    /// An operator wants what everybody understands by now.
    pub(in crate::observer) fn finalize(&mut self, now: BootTime, ticket: Ticket, out: &mut Out) -> Result<(), Refusal> {
        if !self.leading {
            return Err(self.not_leading(SUBJECT.to_owned()));
        }
        let (level, own) = (self.common_level(now), self.cfg.me.level.max(FIRST_LEVEL));
        if level > self.directory.level() {
            let command = CommandKind::Finalize(level);
            return self.propose_admin(now, OperationId::NONE, command, ticket, SUBJECT.to_owned(), out);
        }
        if level < own {
            let older = self.levels(now).into_iter().filter(|(_, level)| *level < own);
            let older: Vec<String> = older.map(|(name, level)| format!("{name} ({level})")).collect();
            let what = format!("this observer knows {own}, others do not: {}", older.join(", "));
            let action = "start them with the newer version, then call again";
            return Err(Refusal::new(Reason::RefusedUnsafe, what, SUBJECT, action));
        }
        out.push(ObserverEffect::AdminAnswer { ticket, result: Ok(self.directory.version()) });
        Ok(())
    }
}
