//! A partition's files: segments, their indexes and key files, with the checkpoint that lists them. A snapshot consists
//! of the same files. The target verifies them, recovers the storage from them, and reads them as consumers do.

#![no_main]

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use bytes::Bytes;
use prost::Message;
use quorate_fuzz::{checks, repair, samples, scratch_dir};
use quorate_proto::ids::{LogIndex, Offset, RaftGroupId, Term};
use quorate_proto::internal::PartitionState;
use quorate_proto::time::LogTime;
use quorate_server::storage::{
    holds_entries, newest_index, BufferPool, Checkpoint, FlushedFiles, Storage, StorageHandle, StorageNotice,
    StorageSettings, VerifyRange,
};

quorate_fuzz::target!(seeds, run);

const GROUP: RaftGroupId = RaftGroupId(2);

/// The files are in the checkpoint's order, and get their names from it.
#[derive(Message)]
struct Input {
    /// A length of zero stands for the file's actual length, so that a mutation can resize the file.
    #[prost(message, required, tag = "1")]
    checkpoint: Checkpoint,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    segments: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    indexes: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    key_files: Vec<Bytes>,
}

fn open(partitions: &Path, segment_bytes: u64) -> Storage {
    Storage::open(StorageSettings { partitions: partitions.into(), segment_bytes }).expect("the folder is writable")
}

fn group_dir(partitions: &Path) -> PathBuf {
    partitions.join(GROUP.get().to_string())
}

fn generation_dir(partitions: &Path, checkpoint: &Checkpoint) -> PathBuf {
    group_dir(partitions).join(format!("{:020}", checkpoint.generation))
}

fn seeds() -> Vec<Vec<u8>> {
    let mut inputs = vec![seed(1 << 20), seed(400)];
    // An index has one point per 32 KiB, which is more than an input holds. So add a second point by hand.
    let mut two_points = seed(1_000);
    let mut index = two_points.indexes[0].to_vec();
    let first_frame = u32::from_le_bytes(*two_points.segments[0][40..].first_chunk().expect("a frame header"));
    index[40] = 2;
    index.extend([2, samples::NOW.0, 32 + 64 + i64::from(first_frame)].map(i64::to_le_bytes).concat());
    two_points.indexes[0] = index.into();
    inputs.push(two_points);
    inputs.iter().map(Input::encode_to_vec).collect()
}

/// The files that the storage writes for the sample entries.
fn seed(segment_bytes: u64) -> Input {
    let (partitions, (partition, applied), (sender, notices)) = (scratch_dir(), samples::partition(), mpsc::channel());
    let started = open(&partitions, segment_bytes).start(1, move |notice| drop(sender.send(notice)));
    let (storage, thread) = started.expect("a thread can be started");
    storage.open(GROUP);
    storage.append(GROUP, applied, &Default::default());
    storage.checkpoint(GROUP, partition.applied().0, Term(1), partition.state_bytes());
    let Ok(StorageNotice::Checkpointed { mut checkpoint, .. }) = notices.recv() else { panic!("no checkpoint") };
    storage.stop();
    thread.join().expect("the storage stops");

    let files = std::fs::read_dir(generation_dir(&partitions, &checkpoint)).expect("the storage made the folder");
    let mut paths: Vec<_> = files.flatten().map(|file| file.path()).collect();
    paths.sort();
    let read = |extension: &str| {
        let paths = paths.iter().filter(|path| path.extension() == Some(extension.as_ref()));
        paths.map(|path| std::fs::read(path).expect("the file is readable").into()).collect()
    };
    checkpoint.segments.iter_mut().for_each(|segment| segment.length = 0);
    checkpoint.runs.iter_mut().for_each(|run| run.length = 0);
    // Keep only what the storage reads of the state, so that mutations are not wasted on the rest.
    let state = PartitionState { digest: partition.digest().to_bytes(), ..PartitionState::default() };
    checkpoint.state = state.encode_to_vec().into();
    Input { checkpoint, segments: read("segment"), indexes: read("index"), key_files: read("keys") }
}

fn run(input: &[u8]) {
    let Ok(input) = Input::decode(input) else { return };
    let partitions = scratch_dir();
    let stored = write_files(&partitions, input).to_bytes();
    let Ok(checkpoint) = Checkpoint::from_bytes(stored.clone(), &partitions) else { return };
    verify(&partitions, &checkpoint);
    let mut storage = open(&partitions, 1 << 20);
    if storage.recover(GROUP, Some(stored)).is_ok() {
        let (storage, thread) = storage.start(1, drop).expect("a thread can be started");
        read(&storage, &checkpoint);
        storage.stop();
        thread.join().expect("the storage stops");
    }
}

/// Returns the checkpoint, with the actual lengths in place of zeros.
fn write_files(partitions: &Path, input: Input) -> Checkpoint {
    let Input { mut checkpoint, segments, indexes, key_files } = input;
    let dir = generation_dir(partitions, &checkpoint);
    std::fs::create_dir_all(&dir).expect("the folder is writable");
    let write = |name: String, file: &Bytes, repair: fn(&mut [u8]), length: &mut u64| {
        std::fs::write(dir.join(name), repair::copy(file, repair)).expect("the folder is writable");
        if *length == 0 {
            *length = file.len() as u64;
        }
    };
    for (segment, file) in checkpoint.segments.iter_mut().zip(&segments) {
        write(format!("{:020}.segment", segment.id), file, repair::segment, &mut segment.length);
    }
    for (segment, file) in checkpoint.segments.iter().zip(&indexes) {
        write(format!("{:020}.index", segment.id), file, repair::segment_index, &mut 0);
    }
    for (run, file) in checkpoint.runs.iter_mut().zip(&key_files) {
        write(format!("{:010}.keys", run.id), file, repair::key_file, &mut run.length);
    }
    checkpoint
}

/// What `quorate verify` and the log check at start-up read.
fn verify(partitions: &Path, checkpoint: &Checkpoint) {
    let _ = (newest_index(partitions, GROUP, None), holds_entries(partitions, GROUP));
    let _ = newest_index(partitions, GROUP, Some(checkpoint));
    let files = FlushedFiles::from_checkpoint(&group_dir(partitions), checkpoint);
    let range = VerifyRange { from: Offset::ZERO, to: checkpoint.next(), digest_interval: 2 };
    let _ = files.verify(&range, &mut |_| ControlFlow::Continue(()));
    let _ = files.key_faults(&range, &mut |_| ControlFlow::Continue(()));
}

/// What consumers, retention and the key index read.
fn read(storage: &StorageHandle, checkpoint: &Checkpoint) {
    let buffers = BufferPool::default();
    for base in checkpoint.segments.iter().map(|segment| Offset(segment.id)) {
        let Ok(Some(view)) = storage.segment(GROUP, base) else { continue };
        for block in (view.block_of(base)..).map_while(|number| view.block(number)) {
            let Ok(block) = view.read(block, &buffers) else { continue };
            for (offset, max_bytes) in [(base, usize::MAX), (base.next(), 1)] {
                if let Some((batches, _)) = block.batches(offset, max_bytes, true) {
                    checks::read_stored_batches(batches);
                }
            }
        }
    }
    let _ = storage.key_runs(GROUP, (LogIndex(1), checkpoint.log_index()));
    storage.survey(GROUP, Offset(1), Offset(1));
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime can be built");
    let _ = runtime.block_on(storage.offset_of_last(GROUP, 500));
    let _ = runtime.block_on(storage.offset_at(GROUP, LogTime(samples::NOW.0 + 1)));
}
