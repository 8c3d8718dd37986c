//! `cluster accept-time` (W5): cluster time leapt, nothing ages since, and an operator says that it is right now.
//!
//! The directory keeps at which cluster time that was said. Each node is told with every beat, and takes it for a few minutes of
//! that time only (`node/cluster_time.rs`): whatever clocks do later is another leap.

use quorate_proto::ids::{OperationId, Ticket};
use quorate_proto::limits::TIME_LEAP;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::{BootTime, LogTime};

use crate::observer::admin::break_glass::{minute, stands, token_at};
use crate::observer::core::{ObserverCore, Out};
use crate::directory::CommandKind;
use crate::policy::Policy;

const SUBJECT: &str = "cluster time";

/// What would be accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TimePlan {
    /// Stands for it: give it back to execute. Good for as long as cluster time goes on without a leap, and 10 minutes.
    pub token: String,
    /// Cluster time now.
    pub time: LogTime,
    /// What accepting it does.
    pub effect: &'static str,
}

const AGES_ANEW: &str =
    "Partitions whose ageing was stopped age again. What they hold now counts as new, so nothing is deleted for the leap.";

impl<P: Policy> ObserverCore<P> {
    fn rests_on(&self) -> String {
        format!("accept-time {} {}", self.cfg.cluster, self.directory.time_accepted().0)
    }

    /// Cluster time, with a token to accept it.
    ///
    /// # Errors
    /// `NOT_LEADER`.
    pub fn time_plan(&self, now: BootTime) -> Result<TimePlan, Refusal> {
        if !self.leading {
            return Err(self.not_leading(SUBJECT.to_owned()));
        }
        let time = self.clock.read(now);
        Ok(TimePlan { token: token_at(&self.rests_on(), minute(time)), time, effect: AGES_ANEW })
    }

    pub(in crate::observer) fn accept_time(
        &mut self,
        now: BootTime,
        ticket: Ticket,
        (token, principal): (&str, String),
        out: &mut Out,
    ) -> Result<(), Refusal> {
        let TimePlan { time, effect, .. } = self.time_plan(now)?;
        let because = "cluster time leapt again, or was accepted";
        stands(&self.rests_on(), token, minute(time), (SUBJECT, because))?;
        // Also where steady time is not known.
        let forward = time.since(self.steady.own(now)) > TIME_LEAP;
        let command = CommandKind::AcceptTime { principal, effect: effect.to_owned(), forward };
        self.propose_admin(now, OperationId::NONE, command, ticket, SUBJECT.to_owned(), out)
    }
}
