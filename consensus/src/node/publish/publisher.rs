//! Admission of publishes at their arrival, and what goes into the log at the end of a turn.

use bytes::Bytes;
use quorate_proto::batch::{BatchHeader, BatchView};
use quorate_proto::control::Room;
use quorate_proto::entry::BatchMeta;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::LogTime;
use quorate_proto::v1::Receipt;

use crate::node::effect::NodeEffect;
use crate::node::event::Publish;
use crate::node::limits::load::open_to;
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::publish::pipeline::{share, Pipeline, Request};
use crate::node::refuse;
use crate::partition::Admission;
use crate::policy::{Policy, Rule};

/// What becomes of a publish at its arrival.
enum Arrival {
    Admitted(BatchHeader),
    /// It was applied before: the first result again (I3).
    Known(BatchHeader, Receipt),
}

impl<P: Policy> PartitionReplica<P> {
    /// A publish arrived. It is answered now, or once its fate is decided: exactly once.
    pub(crate) fn publish(&mut self, publish: Publish, turn: &mut Turn<'_>) {
        let Err(publish) = self.hold(publish, turn) else { return };
        self.feel_strain(turn);
        match self.admit(&publish, turn) {
            Ok(Arrival::Admitted(header)) => {
                turn.counters.admitted += 1;
                self.marks.asked(turn.now);
                self.date_first_publish(&header, turn);
                self.stalls.on_admitted(self.replica.term(), turn.now);
                if !P::keeps(Rule::KeysAtApply) {
                    self.early_keys.remember(&publish.batch);
                }
                self.pipeline.admit(request(publish, header, self.stamp(turn).log_time));
            }
            Ok(Arrival::Known(header, receipt)) => {
                self.date_first_publish(&header, turn);
                turn.counters.duplicates += 1;
                self.answer(publish.ticket, Ok(receipt), turn);
            }
            Err(refusal) => {
                if let Some(term) = self.leading {
                    self.stalls.on_refused(term, &refusal, turn.now);
                }
                self.answer(publish.ticket, Err(refusal), turn);
            }
        }
    }

    /// The age of the first publishes after an election shows since when clients have been waiting.
    fn date_first_publish(&mut self, header: &BatchHeader, turn: &Turn<'_>) {
        if self.marks.has_election() {
            let time = self.stamp(turn).log_time;
            let instant = |then: LogTime| turn.now - time.since(then);
            self.marks.waiting_since(instant(LogTime(header.base_time.0.max(0))), instant(self.machine.log_time()));
        }
    }

    fn admit(&self, publish: &Publish, turn: &Turn<'_>) -> Result<Arrival, Refusal> {
        self.may_serve(turn)?;
        if publish.deadline != quorate_proto::time::BootTime::ZERO && publish.deadline <= turn.now {
            return Err(refuse::late(&self.assignment));
        }
        let batch = BatchView::parse_verified(publish.batch.clone())
            .map_err(|error| refuse::bad_batch(&self.assignment, error.to_string()))?;
        let header = *batch.header();
        if !P::keeps(Rule::KeysAtApply) && self.early_keys.knows(&batch) {
            let (base_offset, count) = (self.machine.high_watermark().get(), header.count);
            let known =
                Receipt { base_offset, count, duplicate_batch: true, offsets_known: true, ..Receipt::default() };
            return Ok(Arrival::Known(header, known));
        }
        match self.machine.admit_as::<P>(&header, self.pipeline.in_flight()) {
            Admission::Answer(receipt) => Ok(Arrival::Known(header, receipt)),
            Admission::Refuse(refusal) => Err(refusal),
            Admission::Append => {
                self.keeps_up(&header, turn)?;
                self.room_on_disks(turn)?;
                self.room_for(&header, &publish.batch, turn)?;
                Ok(Arrival::Admitted(header))
            }
        }
    }

    /// Only the serving leader of a node that stays takes publishes and reads (F1, W3).
    pub(crate) fn may_serve(&self, turn: &Turn<'_>) -> Result<(), Refusal> {
        if self.assignment.deleted {
            return Err(refuse::deleted(&self.assignment));
        }
        if self.leading.is_none() {
            // However a leadership ends, it is released.
            let released = self.released.map(|release| turn.now.since(release.at));
            return Err(refuse::not_leader(&self.assignment, self.leader_node()).released(released));
        }
        if turn.closing {
            return Err(refuse::closing(&self.assignment, turn.config.hello.node));
        }
        if !self.replica.serving(turn.now) {
            return Err(self.fenced(turn));
        }
        Ok(())
    }

    pub(crate) fn fenced(&self, turn: &Turn<'_>) -> Refusal {
        refuse::fenced(&self.assignment, turn.config.hello.node, self.marks.since_elected(turn.now))
    }

    /// B5: no publishes where the disk is nearly full (the leader is on its way elsewhere), nor where a majority of the
    /// replicas would not append them.
    pub(crate) fn room_on_disks(&self, turn: &Turn<'_>) -> Result<(), Refusal> {
        if turn.room != Room::Ample {
            return Err(refuse::storage_full(&self.assignment, turn.config.hello.node, turn.room));
        }
        if !self.replica.majority_has_room() {
            return Err(refuse::replicas_full(&self.assignment));
        }
        Ok(())
    }

    /// Every queue is bounded in bytes; what does not fit is refused with a delay, never queued elsewhere.
    fn room_for(&self, header: &BatchHeader, batch: &Bytes, turn: &Turn<'_>) -> Result<(), Refusal> {
        let limits = &turn.config.limits;
        let size = batch.len() as u64;
        let own = share(limits.partition_pending_bytes, header.priority);
        let of_node = |limit, own: u64| share(open_to(limit, own + size, turn.partitions), header.priority);
        let node = of_node(limits.node_pending_bytes, self.pipeline.bytes());
        let storage = share(limits.storage_backlog_bytes, header.priority);
        let storages = of_node(limits.node_storage_backlog_bytes, self.backlog);
        let bounds = [
            ("publishes of this partition wait", self.pipeline.bytes(), own, self.pipeline.busy_delay()),
            ("publishes of this node wait", turn.totals.pending, node, turn.node_drain.time_for(turn.totals.pending)),
            // What is applied here is written there: it gains on it at this rate at most.
            ("its storage is behind", self.backlog, storage, self.pipeline.time_for(self.backlog)),
            (
                "the node's storage is behind",
                turn.storage_queue,
                storages,
                turn.node_drain.time_for(turn.storage_queue),
            ),
        ];
        for (what, used, limit, delay) in bounds {
            // An idle queue takes a batch of any legal size.
            if used > 0 && used + size > limit {
                return Err(refuse::busy(&self.assignment, what, used, limit, delay));
            }
        }
        let requests = share(limits.partition_pending_requests as u64, header.priority).max(1) as usize;
        if self.pipeline.requests() >= requests {
            let delay = self.pipeline.busy_delay();
            return Err(refuse::busy_count(&self.assignment, "publishes of this partition", requests, delay));
        }
        Ok(())
    }

    /// Proposes what gathered, as far as slots are free and less than `most` bytes are unflushed. While fenced nothing new goes
    /// into the log: what waits is then still decisively refused if this leader resigns.
    pub(crate) fn propose_gathered(&mut self, most: u64, turn: &mut Turn<'_>) {
        if self.handoff.holds() {
            return;
        }
        let goes_on = |pipeline: &Pipeline| pipeline.waiting() && pipeline.unflushed_bytes() < most;
        while self.leading.is_some() && goes_on(&self.pipeline) && self.replica.serving(turn.now) {
            let time = self.stamp(turn);
            let Some(gathered) = self.pipeline.gather(time, &turn.config.limits) else {
                return;
            };
            match self.replica.propose(turn.now, gathered.data.clone(), &mut self.effects) {
                Ok((term, index)) => {
                    turn.counters.proposed += 1;
                    self.pipeline.proposed(&gathered, (term, index), turn.now);
                }
                // Too much is uncommitted, or leadership just ended: the next turn sees.
                Err(_) => return,
            }
        }
    }

    /// Refuses what was admitted and not proposed, because the node is closing.
    pub(crate) fn refuse_waiting(&mut self, turn: &mut Turn<'_>) {
        for pending in self.pipeline.give_up_waiting() {
            let refusal = refuse::closing(&self.assignment, turn.config.hello.node);
            self.answer(pending.ticket, Err(refusal), turn);
        }
        self.refuse_waiting_resolves(turn);
    }

    /// Asks for a checkpoint if one is due and everything applied is flushed here: a machine ahead of its own log
    /// could not be restored.
    pub(crate) fn checkpoint_if_due(&mut self, bound: u64, turn: &mut Turn<'_>) {
        let due = self.checkpoints.due(turn.now, bound, turn.config.limits.checkpoint_every);
        let (index, term) = self.machine.applied();
        if !due || self.installing || self.failed.is_some() || self.replica.persisted_index() < index {
            return;
        }
        self.checkpoints.ask(index, turn.now);
        let state = self.machine.state_bytes();
        turn.out.push(NodeEffect::Checkpoint { group: self.group(), index, term, state });
    }
}

fn request(publish: Publish, header: BatchHeader, received: LogTime) -> Request {
    Request {
        ticket: publish.ticket,
        header,
        meta: BatchMeta {
            principal: publish.principal,
            client_id: publish.client_id,
            connection: publish.connection,
            priority: header.priority,
            operation: publish.operation,
            received,
        },
        batch: publish.batch,
    }
}
