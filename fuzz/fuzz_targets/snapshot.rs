//! Snapshots: an observer's snapshot file, the directory in it, and a partition's checkpoint with its key runs.

#![no_main]

use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::directory::Directory;
use quorate_fuzz::{checks, repair, samples, scratch_dir};
use quorate_node_core::partition::{key_blocks, Partition};
use quorate_observer::files::{SnapshotFile, SnapshotStore};
use quorate_proto::ids::{LogIndex, Term};
use quorate_server::storage::{checkpoint_index, Checkpoint};

quorate_fuzz::target!(seeds, run);

const INDEX: LogIndex = LogIndex(1);
const FILE_NAME: &str = "00000000000000000001.snapshot";

#[derive(Message)]
struct Input {
    /// An observer's snapshot file.
    #[prost(bytes = "bytes", optional, tag = "1")]
    file: Option<Bytes>,
    /// The body of such a file. The mutator sees its fields only outside the file.
    #[prost(bytes = "bytes", optional, tag = "2")]
    directory: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "3")]
    checkpoint: Option<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    key_runs: Vec<Bytes>,
}

fn seeds() -> Vec<Vec<u8>> {
    let dir = scratch_dir();
    let snapshot = SnapshotFile { index: INDEX, term: Term(1), data: Directory::default().encode() };
    SnapshotStore::open(&dir).and_then(|store| store.save(&snapshot)).expect("the folder is writable");
    let file = std::fs::read(dir.join(FILE_NAME)).expect("the store wrote the file");
    let (partition, applied) = samples::partition();
    let checkpoint = Checkpoint::at(partition.applied().0, Term(1), partition.state_bytes()).to_bytes();
    let key_runs = applied.into_iter().map(|entry| entry.keys).collect();
    let mut inputs = vec![
        Input { file: Some(file.into()), ..Input::default() },
        Input { checkpoint: Some(checkpoint), key_runs, ..Input::default() },
    ];
    for count in 0..=samples::later_commands().len() {
        let commands = samples::setup_commands().into_iter().chain(samples::later_commands().into_iter().take(count));
        inputs.push(Input { directory: Some(samples::directory(commands).encode()), ..Input::default() });
    }
    inputs.iter().map(Input::encode_to_vec).collect()
}

fn run(input: &[u8]) {
    let Ok(input) = Input::decode(input) else { return };
    for body in input.file.and_then(|file| read_file(&file)).into_iter().chain(input.directory) {
        if let Ok(directory) = Directory::decode(&body) {
            checks::check_directory(&directory);
        }
    }
    if let Some(checkpoint) = input.checkpoint {
        restore_partition(checkpoint, input.key_runs.iter().map(|run| repair::copy(run, repair::key_runs)).collect());
    }
}

fn read_file(file: &[u8]) -> Option<Bytes> {
    let dir = scratch_dir();
    let file = repair::copy(file, repair::directory_snapshot);
    std::fs::write(dir.join(FILE_NAME), file).expect("the folder is writable");
    Some(SnapshotStore::open(&dir).and_then(|store| store.newest(INDEX, INDEX)).ok()??.data)
}

fn restore_partition(stored: Bytes, key_runs: Vec<Bytes>) {
    let index = checkpoint_index(&stored);
    let Ok(checkpoint) = Checkpoint::from_bytes(stored, Path::new("")) else { return };
    assert_eq!(index, checkpoint.log_index());
    let _ = key_blocks(&checkpoint.state);
    let Ok(partition) = Partition::restore("topic/0", &checkpoint.state, key_runs.clone()) else { return };
    assert_eq!(checkpoint.digest(), Some(partition.digest()));
    assert_eq!(checkpoint.local_start(), partition.remote().local_start().max(partition.low_watermark()));
    checks::query_partition(&partition);
    let again = Partition::restore("topic/0", &partition.state_bytes(), key_runs);
    assert_eq!(again.expect("a replica can read its own checkpoint").state(), partition.state());
}
