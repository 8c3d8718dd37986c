//! The state that all parts of an observer share, and the context in which a part handles an event.

use std::ops::Deref;
use std::time::Duration;

use quorate_consensus::directory::{bounded, CommandKind, Directory, DirectoryCommand};
use quorate_consensus::effect::ReplicaEffect;
use quorate_consensus::replica::{ProposeError, Replica};
use quorate_proto::audit::RESULT_OK;
use quorate_proto::control::{ObserverInfo, SessionDown};
use quorate_proto::ids::{Incarnation, LogIndex, NodeId, OperationId, RaftGroupId, Term, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::{BootTime, LogTime};
use quorate_proto::v1::AuditRecord;

use super::audit::{Auditor, DenialQueue};
use super::config::ObserverConfig;
use super::effect::ObserverEffect;
use super::event::Caller;
use super::log::{AppliedCommand, DirectoryLog, Pending};
use super::time::{ClusterClock, SteadyTime};
use crate::arbiter::{ClusterView, DecisionInputs};
use crate::lease::LeaseTable;

/// The state on which every part bases its decisions. Parts change it only through the methods of [`Context`].
#[derive(Debug)]
pub struct SharedState {
    pub cfg: ObserverConfig,
    /// The replicated directory.
    pub log: DirectoryLog,
    /// The latest reports of the data nodes and of the other observers.
    pub view: ClusterView,
    pub clock: ClusterClock,
    pub steady: SteadyTime,
    /// Expiry times of the granted leases. Valid only while this observer leads.
    pub lease_table: LeaseTable,
    auditor: Auditor,
    denials: DenialQueue,
}

impl SharedState {
    pub fn new(cfg: ObserverConfig, log: DirectoryLog, now: BootTime) -> Self {
        Self {
            log,
            view: ClusterView::new(cfg.members.len(), &cfg.timing, now),
            clock: ClusterClock::default(),
            steady: SteadyTime::new(cfg.node(), cfg.members.len(), cfg.steady_time, now),
            lease_table: LeaseTable::default(),
            auditor: Auditor::default(),
            denials: DenialQueue::default(),
            cfg,
        }
    }

    pub fn context<'a>(&'a mut self, now: BootTime, out: &'a mut Vec<ObserverEffect>) -> Context<'a> {
        Context { state: self, now, out }
    }

    pub fn directory(&self) -> &Directory {
        self.log.directory()
    }

    pub fn is_leading(&self) -> bool {
        self.log.is_leading()
    }

    /// The inputs of the arbiter's decisions.
    pub fn inputs_at(&self, now: BootTime) -> DecisionInputs<'_> {
        DecisionInputs::new(self.directory(), &self.view, &self.lease_table, &self.cfg.timing, now)
    }

    /// What is known about an observer: its own configuration, or a peer's latest gossip.
    pub fn observer_info(&self, observer: NodeId, now: BootTime) -> Option<&ObserverInfo> {
        let peers = self.view.observers(now).map(|(info, _)| info);
        std::iter::once(&self.cfg.me).chain(peers).find(|info| info.node == observer)
    }

    /// This observer's name in the audit log.
    pub fn audit_name(&self) -> String {
        format!("observer {}", self.cfg.node().get())
    }

    /// The refusal of a request that only the observer leader can serve.
    pub fn not_leader(&self, subject: &str) -> Refusal {
        let leader = self.log.leader().filter(|leader| *leader != self.cfg.node());
        let (reason, action) = match leader {
            Some(_) => (Reason::NotLeader, "send the request to the observer leader"),
            None => (Reason::NoLeader, "repeat the call; the observers usually elect a leader within a second"),
        };
        Refusal::new(reason, "this observer is not the leader", subject, action)
            .with_leader(leader)
            .retry_after(Duration::from_millis(200))
    }

    /// Refuses the request about `subject` unless this observer leads.
    pub fn ensure_leading(&self, subject: &str) -> Result<(), Refusal> {
        if self.is_leading() {
            Ok(())
        } else {
            Err(self.not_leader(subject))
        }
    }

    /// Applies a committed command to the directory, and notes a death that it carries in the view.
    pub fn apply(&mut self, now: BootTime, position: (LogIndex, Term), command: DirectoryCommand) -> AppliedCommand {
        if let CommandKind::Death(death) | CommandKind::IssuePermits { death: Some(death), .. } = &command.kind {
            self.view.record_death(death.node, death.incarnation, &death.cause);
            if !death.is_clean_exit() {
                // Use the time of the command, because a restart replays old deaths.
                let ago = self.clock.read(now).0.saturating_sub(command.at.0).max(0);
                self.view.record_fault(death.node, now - Duration::from_micros(u64::try_from(ago).unwrap_or_default()));
            }
        }
        self.log.apply(position, command)
    }
}

/// An administrative request that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub struct AdminCall {
    /// Addresses the answer.
    pub ticket: Ticket,
    /// Makes retries idempotent. May be `NONE`.
    pub operation: OperationId,
}

/// What a part borrows while it handles one event. It dereferences to the read-only [`SharedState`].
pub struct Context<'a> {
    state: &'a mut SharedState,
    pub now: BootTime,
    out: &'a mut Vec<ObserverEffect>,
}

impl Deref for Context<'_> {
    type Target = SharedState;

    fn deref(&self) -> &Self::Target {
        self.state
    }
}

impl Context<'_> {
    /// The inputs of the arbiter's decisions.
    pub fn inputs(&self) -> DecisionInputs<'_> {
        self.inputs_at(self.now)
    }

    pub fn cluster_time(&self) -> LogTime {
        self.clock.read(self.now)
    }

    pub fn emit(&mut self, effect: ObserverEffect) {
        self.out.push(effect);
    }

    /// Sends a message to a data node.
    pub fn send(&mut self, session: Ticket, message: SessionDown) {
        self.emit(ObserverEffect::Session { session, message: Box::new(message) });
    }

    /// Starts the audit record of a call. [`Self::propose_admin`] logs it with the change, and [`Self::refuse_admin`]
    /// as a denial.
    pub fn begin_admin(&mut self, ticket: Ticket, Caller { principal, address }: Caller, request: AuditRecord) {
        let node = if request.node.is_empty() { self.audit_name() } else { request.node.clone() };
        let record = bounded(AuditRecord { principal, address, node, ..request });
        self.state.auditor.begin(ticket, record);
    }

    /// The principal that made the call.
    pub fn principal_of(&self, call: AdminCall) -> String {
        self.auditor.call(call.ticket).map(|record| record.principal.clone()).unwrap_or_default()
    }

    /// Sets the effect in the call's audit record, such as the preview that the caller has confirmed.
    pub fn describe_effect(&mut self, call: AdminCall, effect: String) {
        self.state.auditor.set_effect(call.ticket, effect);
    }

    /// Records that a call with several steps has begun. Call it before the first step is proposed.
    pub fn record_start(&mut self, call: AdminCall, effect: &str, subject: &str) -> Result<(), Refusal> {
        let (at_us, result, effect) = (self.cluster_time().0, RESULT_OK.to_owned(), effect.to_owned());
        let record = self.auditor.call(call.ticket).map(|call| AuditRecord { at_us, result, effect, ..call.clone() });
        let kind = CommandKind::Audit(record.into_iter().collect());
        self.append(OperationId::NONE, None, kind, Pending::Detached).map_err(|error| self.not_appended(error, subject))
    }

    /// Queues a denial for the audit log.
    pub fn queue_denial(&mut self, denial: AuditRecord) {
        self.state.denials.push(self.state.log.directory(), denial);
    }

    /// See [`DenialQueue::next_batch`].
    pub fn next_denials(&mut self) -> Vec<AuditRecord> {
        self.state.denials.next_batch(self.now, self.state.log.directory())
    }

    /// Answers an administrative request with success, at the current directory version.
    pub fn answer_admin(&mut self, ticket: Ticket) {
        self.state.auditor.on_success(ticket);
        let version = self.directory().version();
        self.emit(ObserverEffect::AdminAnswer { ticket, result: Ok(version) });
    }

    pub fn refuse_admin(&mut self, ticket: Ticket, refusal: Refusal) {
        let at = self.cluster_time();
        if let Some(denial) = self.state.auditor.on_refusal(self.now, at, ticket, &refusal) {
            self.queue_denial(denial);
        }
        self.emit(ObserverEffect::AdminAnswer { ticket, result: Err(refusal) });
    }

    /// Whether the effects emitted so far answer this administrative request.
    pub fn has_answered_admin(&self, ticket: Ticket) -> bool {
        let answers = |effect: &_| matches!(effect, ObserverEffect::AdminAnswer { ticket: of, .. } if *of == ticket);
        self.out.iter().any(answers)
    }

    /// Proposes a command. Returns `false` if it was not appended; the sender or the next round then retries.
    pub fn propose(&mut self, kind: CommandKind, pending: Pending) -> bool {
        self.append(OperationId::NONE, None, kind, pending).is_ok()
    }

    /// Proposes a change that this observer's configuration asks for, with its audit record.
    pub fn propose_audited(&mut self, kind: CommandKind, request: AuditRecord) -> bool {
        let record = AuditRecord { principal: self.audit_name(), node: self.audit_name(), ..request };
        self.append(OperationId::NONE, Some(record), kind, Pending::Detached).is_ok()
    }

    /// Proposes a command on behalf of `call`, which is answered when the command is applied.
    pub fn propose_admin(&mut self, call: AdminCall, kind: CommandKind, subject: &str) -> Result<(), Refusal> {
        let record = self.auditor.call(call.ticket).cloned();
        let appended = self.append(call.operation, record, kind, Pending::Admin(call.ticket));
        appended.map_err(|error| self.not_appended(error, subject))
    }

    fn not_appended(&self, error: ProposeError, subject: &str) -> Refusal {
        match error {
            ProposeError::Full => {
                Refusal::new(Reason::Busy, "too many changes in progress", subject, "repeat the call")
                    .retry_after(Duration::from_millis(100))
            }
            ProposeError::NotLeader { .. } => self.not_leader(subject),
        }
    }

    fn append(
        &mut self,
        operation: OperationId,
        call: Option<AuditRecord>,
        kind: CommandKind,
        pending: Pending,
    ) -> Result<(), ProposeError> {
        let command = DirectoryCommand { at: self.cluster_time(), operation, call: call.map(Box::new), kind };
        self.state.log.propose(self.now, &command, pending)
    }

    /// See [`DirectoryLog::with_replica`].
    pub fn with_replica<R>(&mut self, call: impl FnOnce(&mut Replica, &mut Vec<ReplicaEffect>) -> R) -> R {
        self.state.log.with_replica(call)
    }

    /// Emits `effect`, which ends the process, and ignores all further events.
    pub fn stop(&mut self, effect: ObserverEffect) {
        self.state.log.stop(effect, self.out);
    }

    pub fn view_mut(&mut self) -> &mut ClusterView {
        &mut self.state.view
    }

    /// Notes in the view that `process` is connected over `session`.
    pub fn note_session(&mut self, process: (NodeId, Incarnation), session: Ticket) {
        let SharedState { view, log, .. } = &mut *self.state;
        view.session_opened(process, session, self.now, |group| log.directory().partition(group).is_some());
    }

    /// Starts a new lease period for the partition.
    pub fn extend_lease(&mut self, group: RaftGroupId) {
        self.state.lease_table.extend(group, self.now, self.state.cfg.timing.lease);
    }

    /// Assumes that every lease in the directory has just been renewed (protocol L5).
    pub fn inherit_leases(&mut self) {
        let SharedState { lease_table, log, cfg, .. } = &mut *self.state;
        lease_table.renew_all(log.directory(), self.now, cfg.timing.lease);
    }
}
