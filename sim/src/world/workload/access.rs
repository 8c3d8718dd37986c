//! Admins who change the access policy during the faults, and often try to remove each other (protocol A1, A2).
//! Some are careless: they reuse an operation ID, or shrink the retention without a plan (W7).

use std::time::Duration;

use quorate_observer_core::observer::event::{AdminRequest, Confirmation};
use quorate_proto::access::{AclRule, PolicyChange, Principal, ResourcePattern, Right};
use quorate_proto::control::RetentionChange;
use quorate_proto::ids::OperationId;

use crate::checker::observers::access_policy::INITIAL_ADMIN;
use crate::plan::Mode;
use crate::rng::SimRng;
use crate::world::{Event, World, TOPIC};

/// The operation ID that a careless admin uses for every call.
const REUSED_ID: OperationId = OperationId(u128::MAX);

/// The workload's state. It has its own random numbers.
#[derive(Debug)]
pub(crate) struct AccessWorkload {
    rng: SimRng,
}

impl AccessWorkload {
    /// The workload runs in two of five seeds of the modes in which observers or all nodes fail.
    pub(crate) fn for_run(mode: Mode, seed: u64) -> Option<Self> {
        let has_mode = matches!(mode, Mode::Observers | Mode::ObserverDataLoss | Mode::Rebuild | Mode::PowerLoss);
        (has_mode && matches!(seed % 5, 0 | 2)).then(|| Self { rng: SimRng::new(!seed) })
    }

    pub(crate) fn initial_admin(&self) -> Principal {
        principal(INITIAL_ADMIN)
    }

    fn next_change(&mut self) -> PolicyChange {
        let rng = &mut self.rng;
        let (user, role) = (principal(rng.pick::<&str>(&["kim", "lee"])), "ops".parse().expect("a role"));
        let subject = rng.pick(&["kim", "lee", "role:ops"]).parse().expect("a subject");
        let right = *rng.pick(&[Right::Admin, Right::Admin, Right::Operate]);
        let rules = vec![AclRule::new(subject, right, ResourcePattern::cluster()).expect("a rule")];
        match rng.between(0, 7) {
            0..=2 => PolicyChange::Grant(rules),
            3 => PolicyChange::Revoke(rules),
            4 => PolicyChange::AddToRole { role, principals: vec![user] },
            5 => PolicyChange::RemoveFromRole { role, principals: vec![user] },
            6 => PolicyChange::DeleteUser(user),
            _ => PolicyChange::DeleteUser(principal(INITIAL_ADMIN)),
        }
    }
}

fn principal(name: &str) -> Principal {
    name.parse().expect("a principal")
}

impl World {
    /// Sends one or two concurrent changes, until the producers stop.
    pub(crate) fn change_access(&mut self) {
        let Some(workload) = self.access.as_mut().filter(|_| self.now < self.plan.stop) else { return };
        let changes: Vec<_> = (0..workload.rng.between(1, 2)).map(|_| workload.next_change()).collect();
        let pause = workload.rng.duration(Duration::from_millis(50), Duration::from_millis(900));
        let is_careless = workload.rng.per_mille(200);
        let bytes = workload.rng.per_mille(700).then_some(1);
        // A lost directory forgets its operation IDs.
        if is_careless && matches!(self.mode, Mode::Observers | Mode::PowerLoss) {
            let alter = AdminRequest::AlterTopic {
                name: TOPIC.to_owned(),
                change: RetentionChange { bytes: Some(bytes), ..RetentionChange::default() },
                confirmation: Confirmation::None,
                operation: OperationId::NONE,
            };
            self.send_admin_request(&alter);
            self.send_admin_request_as(REUSED_ID, &AdminRequest::Access(changes[0].clone()));
        }
        for change in changes {
            self.send_admin_request(&AdminRequest::Access(change));
        }
        self.after(pause, Event::ChangeAccess);
    }

    /// Checks that every running node enforces the newest policy.
    pub(crate) fn check_access_converged(&mut self) {
        if self.access.is_none() || self.healed.is_none() {
            return;
        }
        let mut running = self.nodes.values().filter(|node| node.process.is_some());
        let result = running.try_for_each(|node| self.checkers.access.converged(self.now, node.id));
        self.check(result);
    }
}
