//! Answers to linearizable reads: end offsets, what became of a key (I8), what is known of a producer (I4).

pub(crate) mod pending;

use quorate_proto::ids::{GroupId, Ticket};
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;

use crate::node::core::NodeCore;
use crate::node::effect::{KeyReport, NodeEffect, ProducerReport};
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::publish::resolves::believed;
use crate::node::read::pending::{Asked, Question};
use crate::node::refuse;
use crate::partition::KeysFound;
use crate::policy::{Policy, Rule};

/// The effect that answers a question.
fn answer(ticket: Ticket, question: Question, refusal: Refusal) -> NodeEffect {
    match question {
        Question::End => NodeEffect::ReadAnswer { ticket, result: Err(refusal) },
        Question::Key(..) => NodeEffect::KeyAnswer { ticket, result: Err(refusal) },
        Question::Producer(..) => NodeEffect::ProducerAnswer { ticket, result: Err(refusal) },
    }
}

impl<P: Policy> NodeCore<P> {
    pub(crate) fn read(
        &mut self,
        group: GroupId,
        ticket: Ticket,
        question: Question,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        if !self.visit(group, now, out, |partition, turn| partition.read(ticket, question, turn)) {
            let refusal = self.not_here(group, self.config.hello.node);
            out.push(answer(ticket, question, refusal));
        }
    }
}

/// The read is not answered here.
pub(crate) fn refuse_read(read: &Asked, refusal: Refusal, turn: &mut Turn<'_>) {
    turn.out.push(answer(read.ticket, read.question, refusal));
}

impl<P: Policy> PartitionReplica<P> {
    fn read(&mut self, ticket: Ticket, question: Question, turn: &mut Turn<'_>) {
        let limit = turn.config.limits.partition_reads;
        let read = Asked { ticket, term: self.replica.term(), question, as_of: self.stamp(turn).log_time };
        if let Err(refusal) = self.may_serve(turn) {
            refuse_read(&read, refusal, turn);
        } else if self.reads.len() >= limit {
            let refusal = refuse::busy_count(&self.assignment, "reads of this partition", limit, refuse::SOON);
            refuse_read(&read, refusal, turn);
        } else if !P::keeps(Rule::ReadsWait) {
            self.tell(read, KeysFound::new(), turn);
        } else if turn.config.lease_reads {
            // R1: what was committed at arrival is applied before it is answered, and the serving test follows (F2).
            self.reads.ask(read);
            self.reads.confirmed(ticket, self.replica.committed());
            self.answer_reads(turn);
        } else {
            self.reads.ask(read);
            self.replica.read_index(turn.now, ticket, &mut self.effects);
        }
    }

    /// Answers reads whose index is applied.
    pub(crate) fn answer_reads(&mut self, turn: &mut Turn<'_>) {
        for read in self.reads.ready(self.machine.applied().0) {
            self.answer_read(read, KeysFound::new(), turn);
        }
    }

    /// State first, then the serving test (F2), in the term of the read's arrival.
    pub(crate) fn answer_read(&mut self, read: Asked, found: KeysFound, turn: &mut Turn<'_>) {
        let term = self.replica.term();
        let serving = self.leading == Some(term) && self.replica.serving(turn.now);
        match (serving && read.term == term, self.leading) {
            (true, _) => self.tell(read, found, turn),
            (false, Some(_)) => refuse_read(&read, self.fenced(turn), turn),
            (false, None) => refuse_read(&read, refuse::not_leader(&self.assignment, self.leader_node()), turn),
        }
    }

    pub(crate) fn lose_read(&mut self, ticket: Ticket, turn: &mut Turn<'_>) {
        if let Some(read) = self.reads.lost(ticket) {
            refuse_read(&read, refuse::not_leader(&self.assignment, self.leader_node()), turn);
        }
    }

    /// The one place where a read is answered: from the state as applied, once the key index has said what it must.
    fn tell(&mut self, read: Asked, found: KeysFound, turn: &mut Turn<'_>) {
        let Asked { ticket, term, question, as_of } = read;
        let effect = match question {
            Question::End => NodeEffect::ReadAnswer { ticket, result: Ok((self.machine.high_watermark(), term)) },
            Question::Key(asked) => match self.machine.fate(&believed(asked, as_of), &found) {
                Ok(fate) => {
                    let remembers_since = self.machine.remembers_since();
                    let report = KeyReport { fate, term, as_of, remembers_since };
                    NodeEffect::KeyAnswer { ticket, result: Ok(report) }
                }
                Err(places) => {
                    let question = self.ask_index(places, turn);
                    self.reads.look(question, read, found);
                    return;
                }
            },
            Question::Producer(id) => {
                let (known, remembers_since) = (self.machine.producer(id), self.machine.producers_since());
                let report = ProducerReport { known, term, as_of, remembers_since };
                NodeEffect::ProducerAnswer { ticket, result: Ok(report) }
            }
        };
        turn.out.push(effect);
    }
}
