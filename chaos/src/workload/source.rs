//! Creates the records of one producer, with keys that spread them evenly over the partitions.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_client::core::TopicRoutes;
use quorate_client::{Client, PartitionNo, Record};

use super::spec::LoadSpec;
use crate::audit::payload::PayloadHeader;

/// Creates the records of one producer.
pub(super) struct RecordSource {
    spec: LoadSpec,
    producer: u32,
    keys: Vec<Bytes>,
    next: u64,
}

impl RecordSource {
    pub(super) fn new(spec: LoadSpec, producer: u32, topic: Option<&TopicRoutes>) -> Self {
        let keys = spread_keys(producer, spec.keys, topic);
        Self { spec, producer, keys, next: 0 }
    }

    /// The record number within the load. The numbers of the producers are interleaved.
    fn index(&self) -> u64 {
        self.next * u64::from(self.spec.producers) + u64::from(self.producer)
    }

    pub(super) fn next_record(&mut self, due: Duration) -> (u64, Record) {
        let index = self.index();
        let slot = usize::try_from(self.next % u64::from(self.spec.keys)).expect("a key number fits in usize");
        let header = PayloadHeader {
            run: self.spec.run_id,
            index,
            key: self.producer * self.spec.keys + u32::try_from(slot).expect("a key number fits in u32"),
            producer: self.producer,
            key_sequence: self.next / u64::from(self.spec.keys),
            due_ns: u64::try_from(due.as_nanos()).unwrap_or(u64::MAX),
        };
        self.next += 1;
        let mut record = Record::new(header.encode(self.spec.size)).key(self.keys[slot].clone());
        if self.spec.idempotency_keys {
            let mut key = BytesMut::with_capacity(16);
            key.put_u64(self.spec.run_id);
            key.put_u64(index);
            record = record.idempotency_key(key.freeze());
        }
        (index, record)
    }
}

pub(super) fn routes_of(client: &Client, topic: &str) -> Option<Arc<TopicRoutes>> {
    let routes = client.routes();
    routes.topic(topic).or_else(|| routes.topic(&format!("default/{topic}"))).cloned()
}

/// Chooses a producer's keys so that consecutive records go round-robin over the partitions. Otherwise a pause in one
/// partition's load could be mistaken for a gap.
fn spread_keys(producer: u32, keys: u32, topic: Option<&TopicRoutes>) -> Vec<Bytes> {
    let mut names = (0_u64..).map(|n| Bytes::from(format!("key-{producer}-{n}")));
    let Some(topic) = topic.filter(|topic| topic.partitions.len() > 1) else {
        return names.take(keys as usize).collect();
    };
    let mut unused: BTreeMap<PartitionNo, VecDeque<Bytes>> = BTreeMap::new();
    // Each producer starts where the previous one ended, so that together they cover more partitions than one has keys.
    let first = producer as usize * keys as usize % topic.partitions.len();
    let mut round_robin = topic.partitions.keys().cycle().skip(first);
    let mut spread_keys = Vec::new();
    while let Some(partition) = round_robin.next().filter(|_| spread_keys.len() < keys as usize) {
        let name = loop {
            if let Some(name) = unused.get_mut(partition).and_then(VecDeque::pop_front) {
                break name;
            }
            let name = names.next().expect("the iterator is infinite");
            if let Some(partition_of_key) = topic.partition_of(Some(&name), None) {
                unused.entry(partition_of_key).or_default().push_back(name);
            }
        };
        spread_keys.push(name);
    }
    spread_keys
}

#[cfg(test)]
mod tests {
    use quorate_client::core::PartitionRoute;
    use quorate_proto::ids::{RaftGroupId, Term, TopicId};

    use super::*;

    #[test]
    fn consecutive_keys_go_round_robin_over_the_partitions() {
        let route = PartitionRoute { group: RaftGroupId(2), leader: None, epoch: Term::ZERO, handed_over: false };
        let partitions = (0..5).map(|no| (PartitionNo(no), route)).collect();
        let topic = TopicRoutes::round_robin(TopicId(1), "default/bench", partitions);
        let keys = spread_keys(3, 64, Some(&topic));
        let partitions_hit: Vec<u32> =
            keys.iter().filter_map(|key| topic.partition_of(Some(key), None)).map(|no| no.0).collect();
        let round_robin: Vec<u32> = (0..5).cycle().skip(3 * 64 % 5).take(64).collect();
        assert_eq!(partitions_hit, round_robin);
        let different: std::collections::BTreeSet<&Bytes> = keys.iter().collect();
        assert_eq!(different.len(), 64);
        assert_eq!(spread_keys(3, 2, None), ["key-3-0", "key-3-1"]);
        let partition_of_key = |key: &Bytes| topic.partition_of(Some(key), None);
        assert_eq!(
            spread_keys(1, 3, Some(&topic)).iter().map(partition_of_key).collect::<Vec<_>>(),
            [3, 4, 0].map(PartitionNo).map(Some)
        );
    }
}
