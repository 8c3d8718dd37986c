//! A model of one partition's producer state and log (protocol I3–I5).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::batch::{BatchView, Origin, StoredPrefix, Suppressed};
use quorate_proto::ids::{Offset, ProducerId, ProducerSession, Term};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::time::LogTime;
use quorate_proto::v1;

#[derive(Default)]
struct ProducerState {
    /// Session and epoch. A later session fences earlier ones.
    epoch: (u32, u32),
    next: u64,
    floor: u64,
    /// Base sequence → (base offset, count).
    results: BTreeMap<u64, (u64, u32)>,
    /// Newest record of any session.
    newest: Option<v1::ProducedRecord>,
}

/// The replicated log and its producer states. Accepted batches commit immediately.
#[derive(Default)]
pub(crate) struct Partition {
    pub(crate) log: Vec<u64>,
    /// First offset, offset after the last, and the batch as a consumer gets it.
    pub(crate) stored: Vec<(u64, u64, Bytes)>,
    producers: BTreeMap<ProducerId, ProducerState>,
}

impl Partition {
    /// Returns the leader's response to a publish.
    pub(crate) fn publish(&mut self, bytes: &Bytes) -> Result<v1::Receipt, Refusal> {
        let view = BatchView::parse(bytes.clone()).expect("the client sends valid batches");
        let header = *view.header();
        let base = header.identity.base_sequence.0;
        let producer = header.identity.producer;
        let epoch = (producer.session().0, header.identity.epoch.0);
        let known = self.producers.contains_key(&producer.without_session());
        let state = self.producers.entry(producer.without_session()).or_default();
        if !known {
            *state = ProducerState { epoch, next: base, floor: base, ..ProducerState::default() };
        } else if epoch > state.epoch {
            if base != 0 {
                return Err(out_of_sequence(0));
            }
            *state = ProducerState { epoch, newest: state.newest.take(), ..ProducerState::default() };
        } else if epoch < state.epoch {
            return Err(Refusal::new(Reason::ProducerFenced, "", "", ""));
        }
        if base > state.next || base < state.floor {
            return Err(out_of_sequence(state.next));
        }
        let first = if base < state.next {
            let (offset, count) = *state.results.get(&base).expect("a retried batch is unchanged");
            assert_eq!(count, header.count, "a retried batch is unchanged");
            return Ok(receipt(offset, count, true));
        } else {
            self.log.len() as u64
        };
        state.results.insert(base, (first, header.count));
        state.next = base + u64::from(header.count);
        // A fence batch is invisible to consumers.
        if view.descriptors().all(|record| record.not_after == LogTime(1)) {
            return Ok(receipt(first, header.count, false));
        }
        state.newest = Some(v1::ProducedRecord {
            offset: first + u64::from(header.count) - 1,
            epoch: 1,
            log_time_us: 1,
            producer_id: Bytes::copy_from_slice(&producer.to_bytes()),
            producer_epoch: epoch.1,
            sequence: state.next - 1,
        });
        for record in view.records().expect("opens") {
            let value = record.expect("valid").value;
            self.log.push(u64::from_be_bytes(value[..].try_into().expect("eight bytes")));
        }
        let prefix = StoredPrefix {
            base_offset: Offset(first),
            epoch: Term(1),
            log_time: LogTime(1),
            count: header.count,
            visible: header.count,
            body_len: header.length,
        };
        let stored = [prefix.encode(&Suppressed::default(), &Origin::default()), bytes.clone()].concat();
        self.stored.push((first, first + u64::from(header.count), stored.into()));
        Ok(receipt(first, header.count, false))
    }

    /// Returns the leader's response to `DescribeProducer`.
    pub(crate) fn describe(&self, producer: ProducerId) -> v1::DescribeProducerResponse {
        let Some(state) = self.producers.get(&producer.without_session()) else { return Default::default() };
        let (run, epoch) = state.epoch;
        v1::DescribeProducerResponse {
            producer_id: Bytes::copy_from_slice(&producer.with_session(ProducerSession(run)).to_bytes()),
            producer_epoch: epoch,
            next_sequence: state.next,
            newest: state.newest.clone(),
            ..Default::default()
        }
    }
}

fn receipt(base_offset: u64, count: u32, duplicate_batch: bool) -> v1::Receipt {
    v1::Receipt { base_offset, count, duplicate_batch, offsets_known: true, epoch: 1, ..v1::Receipt::default() }
}

fn out_of_sequence(expected: u64) -> Refusal {
    let mut refusal = Refusal::new(Reason::OutOfSequence, "", "", "");
    refusal.expected_sequence = Some(quorate_proto::ids::Sequence(expected));
    refusal
}
