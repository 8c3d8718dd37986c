//! Properties that several targets assert.

use bytes::Bytes;
use quorate_consensus::directory::Directory;
use quorate_node_core::partition::Partition;
use quorate_proto::batch::{stored_len, StoredBatchView};
use quorate_proto::ids::Offset;

use crate::samples;

/// Reads stored batches as a consumer does, up to the first invalid one.
pub fn read_stored_batches(mut bytes: Bytes) {
    loop {
        let announced = stored_len(&bytes);
        let Ok((stored, rest)) = StoredBatchView::parse(&bytes) else { return };
        assert_eq!(announced, Ok(bytes.len() - rest.len()));
        assert!(stored.publication(stored.base_offset()).is_some());
        assert!(stored.publication(stored.end_offset()).is_none());
        let mut next = stored.base_offset();
        for (offset, _) in stored.records().into_iter().flatten().map_while(Result::ok) {
            assert!(offset == next && offset < stored.end_offset(), "offsets have no gaps");
            next = offset.next();
        }
        bytes = rest;
    }
}

/// Runs the queries that clients can make on a partition's state.
pub fn query_partition(partition: &Partition) {
    let offsets = partition.offsets();
    let log = partition.bounds();
    let gaps = partition.remote().gaps();
    let group = samples::GROUP.parse().expect("a name");
    let _ = (partition.key_horizon(log.time), partition.key_age(log.time), partition.producer(samples::PRODUCER));
    let _ = (offsets.lag(&group, log, &gaps), offsets.describe(&group, log, &gaps));
    for offset in [log.low, Offset(1), log.high] {
        let _ = offsets.trace(offset, &[], log);
    }
}

/// Asserts that the directory's snapshot restores it, and runs the queries that routing needs.
pub fn check_directory(directory: &Directory) {
    let snapshot = directory.encode();
    let restored = Directory::decode(&snapshot).expect("an observer can read its own snapshot");
    assert_eq!(restored.encode(), snapshot);
    for group in directory.partitions().keys() {
        let _ = (directory.route_of(*group), directory.leader_of(*group), directory.label(*group));
    }
    for node in directory.nodes().keys() {
        let _ = directory.assignments_for(*node);
    }
}
