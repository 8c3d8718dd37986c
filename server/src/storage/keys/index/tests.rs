//! The key index together with the storage that rebuilds it, on a real directory.

use std::path::Path;
use std::sync::mpsc::{channel, Receiver};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_node_core::partition::{KeyStatus, KeysOnDisk, Partition, PartitionLimits};
use quorate_proto::batch::{BatchBuilder, BatchIdentity, BatchOptions, Record};
use quorate_proto::entry::{BatchMeta, EntryBuilder, EntryView, KeyToResolve};
use quorate_proto::hash::key_hash;
use quorate_proto::ids::{Offset, ProducerEpoch, ProducerId, Sequence, Term};
use quorate_proto::time::LogTime;

use super::*;
use crate::storage::{Checkpoint, Storage, StorageHandle, StorageNotice, StorageSettings, StorageThreads};

const GROUP: RaftGroupId = RaftGroupId(9);
/// Keys per entry.
const KEYS: u64 = 300;

/// A state machine that spills all its keys to the index, with its storage.
struct Node {
    state_machine: Partition,
    storage: StorageHandle,
    thread: StorageThreads,
    threads: [JoinHandle<()>; 2],
    index: KeyIndex,
    stored: Receiver<StorageNotice>,
    key_notices: Receiver<KeyNotice>,
}

impl Node {
    /// Starts from `checkpoint`, or empty.
    fn start(dir: &Path, checkpoint: Option<&Checkpoint>) -> Self {
        let (index, work) = KeyIndex::open(&dir.join("index"), false, Arc::default());
        let settings = StorageSettings { partitions: dir.join("partitions"), segment_bytes: 1 << 20 };
        let mut storage = Storage::open(settings).unwrap();
        storage.set_key_index(index.clone());
        let recovered = storage.recover(GROUP, checkpoint.map(Checkpoint::to_bytes)).unwrap();
        let machine = match recovered {
            None => Partition::new("t/0", (LogIndex(5), Term(1))),
            Some(recovered) => {
                let image = recovered.image;
                let keys = KeysOnDisk { blocks: image.key_blocks, runs: image.key_runs, seed: 7 };
                Partition::restore_with_limits("t/0", &image.state, keys, PartitionLimits::default()).unwrap()
            }
        };
        let (store, stored) = channel();
        let (storage, thread) = storage.start(2, move |notice| drop(store.send(notice))).unwrap();
        let (tell, told) = channel();
        let threads = work.start(storage.clone(), move |notice| drop(tell.send(notice))).unwrap();
        Self { state_machine: machine, storage, thread, threads, index, stored, key_notices: told }
    }

    fn notice(&self) -> KeyNotice {
        self.key_notices.recv_timeout(Duration::from_secs(30)).expect("the index answers")
    }

    /// Applies an entry of new keys and puts them into the index.
    fn apply(&mut self, number: u64) {
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for key in number * KEYS..(number + 1) * KEYS {
            let record = Record { idempotency_key: Some(key.to_string().into()), ..Record::default() };
            batch.push(&record).unwrap();
        }
        let anonymous =
            BatchIdentity { producer: ProducerId::NONE, epoch: ProducerEpoch::ZERO, base_sequence: Sequence::ZERO };
        let mut entry = EntryBuilder::new();
        entry.push(BatchMeta::default(), batch.finish(anonymous));
        let entry = EntryView::parse(entry.finish(LogTime(1_000))).unwrap();
        let old = self.state_machine.lookup_keys(&entry, &KeyIndexResults::new()).expect("they are new");
        let index = self.state_machine.applied().0.next();
        let applied = self.state_machine.apply_with_keys(index, Term(2), &entry, &old).unwrap();
        self.storage.append(GROUP, vec![applied.entry], &Arc::default());
        let table = self.state_machine.keys_to_spill(0).expect("all keys are spilled");
        self.index.put(GROUP, table);
        let KeyNotice::Indexed { block, .. } = self.notice() else { panic!("the table is in the index") };
        assert!(self.state_machine.on_keys_indexed(block));
    }

    fn checkpoint(&self) -> Checkpoint {
        let (index, term) = self.state_machine.applied();
        self.storage.checkpoint(GROUP, index, term, self.state_machine.state_bytes());
        let StorageNotice::Checkpointed { checkpoint, .. } = self.stored.recv().unwrap() else {
            panic!("a checkpoint")
        };
        checkpoint
    }

    /// Asserts that a sample of the first `keys` keys has the right offsets, and that the next key is unseen.
    fn assert_keys(&self, keys: u64) {
        for key in (0..keys).step_by(97).chain([keys - 1, keys]) {
            let asked = KeyToResolve { key: key_hash(key.to_string().as_bytes()), created_at: LogTime::ZERO };
            let outcome = self.state_machine.key_outcome(&asked, &KeyIndexResults::new()).unwrap_or_else(|places| {
                self.index.find(GROUP, KeyLookupId(key), places);
                let KeyNotice::Found { lookup: question, found, .. } = self.notice() else { panic!("an answer") };
                assert_eq!(question, KeyLookupId(key));
                self.state_machine.key_outcome(&asked, &found).expect("one lookup is enough")
            });
            match outcome {
                KeyStatus::Committed(offset, _) => assert_eq!(offset, Offset(key)),
                other => assert_eq!((other, key), (KeyStatus::Unseen, keys)),
            }
        }
    }

    fn stop(self) {
        self.storage.stop();
        self.thread.join().unwrap();
        drop(self.index);
        // The threads keep the database open until they exit.
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
    }
}

/// Flips a bit in every value of this kind.
fn damage(dir: &Path, kind: &[u8]) {
    // A background thread of sled may hold the lock briefly after the database was dropped.
    let db = loop {
        match sled::open(dir.join("index")) {
            Err(sled::Error::Io(error)) if error.to_string().contains("could not acquire lock") => {
                std::thread::yield_now();
            }
            opened => break opened.unwrap(),
        }
    };
    let values: Vec<(sled::IVec, sled::IVec)> = db.scan_prefix(kind).map(Result::unwrap).collect();
    assert!(!values.is_empty());
    for (key, value) in values {
        let mut value = value.to_vec();
        let middle = value.len() / 2;
        value[middle] ^= 1;
        db.insert(key, value).unwrap();
    }
    db.flush().unwrap();
}

#[test]
fn lookups_survive_a_restart_and_a_damaged_or_missing_index() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), None);
    (0..4).for_each(|number| node.apply(number));
    node.assert_keys(4 * KEYS);
    let checkpoint = node.checkpoint();
    node.stop();
    for harm in ["none", "summaries", "pages", "gone"] {
        match harm {
            "summaries" => damage(dir.path(), b"s"),
            "pages" => damage(dir.path(), b"k"),
            "gone" => std::fs::remove_dir_all(dir.path().join("index")).unwrap(),
            _ => {}
        }
        let node = Node::start(dir.path(), Some(&checkpoint));
        assert_eq!(node.state_machine.keys_in_memory(), 0, "{harm}");
        node.assert_keys(4 * KEYS);
        node.stop();
    }
}

#[test]
fn blocks_that_no_checkpoint_lists_are_swept_at_startup() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), None);
    (0..2).for_each(|number| node.apply(number));
    let checkpoint = node.checkpoint();
    // This entry is in the index but not in the checkpoint, as after a crash.
    node.apply(2);
    node.stop();
    let mut node = Node::start(dir.path(), Some(&checkpoint));
    node.assert_keys(2 * KEYS);
    // Apply a different entry than before, so that it gets a different block.
    node.apply(3);
    assert_eq!(node.index.inner.store.blocks().len(), 3);
    node.stop();
}

#[test]
fn damaged_key_runs_are_reported_and_never_used() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::start(dir.path(), None);
    node.apply(0);
    let checkpoint = node.checkpoint();
    node.stop();
    damage(dir.path(), b"k");
    let node = Node::start(dir.path(), Some(&checkpoint));
    let runs = dir.path().join("partitions").join("9").join(format!("{:020}", 0)).join("0000000000.keys");
    let mut bytes = std::fs::read(&runs).unwrap();
    bytes[200] ^= 1;
    std::fs::write(&runs, bytes).unwrap();
    let asked = KeyToResolve { key: key_hash(b"7"), created_at: LogTime::ZERO };
    let places = node.state_machine.key_outcome(&asked, &KeyIndexResults::new()).unwrap_err();
    node.index.find(GROUP, KeyLookupId(1), places);
    let StorageNotice::Damaged { group, .. } = node.stored.recv().unwrap() else { panic!("damage is reported") };
    assert_eq!(group, GROUP);
    assert!(node.key_notices.try_recv().is_err(), "the lookup is never answered");
    node.stop();
}
