//! Raft entries of a partition and of the observers. They are applied, and the resulting state must survive a restart.

#![no_main]

use std::sync::LazyLock;

use bytes::Bytes;
use prost::Message;
use quorate_consensus::directory::{CommandKind, Directory, DirectoryCommand};
use quorate_fuzz::{checks, repair, samples};
use quorate_node_core::partition::Partition;
use quorate_proto::entry::{EntryBuilder, EntryView};
use quorate_proto::ids::Term;
use quorate_proto::internal::OffsetsEntry;

quorate_fuzz::target!(seeds, run);

#[derive(Message)]
struct Input {
    /// A partition's log.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    entries: Vec<Bytes>,
    /// The bodies of `offsets` entries that follow it. The mutator sees their fields only outside an entry.
    #[prost(message, repeated, tag = "2")]
    offsets: Vec<OffsetsEntry>,
    /// The observers' log, after the setup of a small cluster.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    commands: Vec<Bytes>,
}

static CLUSTER: LazyLock<Directory> = LazyLock::new(|| samples::directory(samples::setup_commands()));

fn seeds() -> Vec<Vec<u8>> {
    let encoded = |commands: Vec<DirectoryCommand>| commands.iter().map(DirectoryCommand::encode).collect::<Vec<_>>();
    let mut commands = samples::setup_commands();
    commands
        .push(DirectoryCommand { kind: CommandKind::Rebuild { snapshot: CLUSTER.encode() }, ..commands[0].clone() });
    commands.extend(samples::later_commands());
    let mut inputs = vec![
        Input { entries: samples::entries(), ..Input::default() },
        Input { entries: samples::entries()[..2].into(), offsets: vec![samples::offsets()], ..Input::default() },
        Input { commands: encoded(samples::later_commands()), ..Input::default() },
    ];
    inputs.extend(samples::entries().into_iter().map(|entry| Input { entries: vec![entry], ..Input::default() }));
    inputs.extend(encoded(commands).into_iter().map(|command| Input { commands: vec![command], ..Input::default() }));
    inputs.iter().map(Input::encode_to_vec).collect()
}

fn run(input: &[u8]) {
    let Ok(Input { entries, offsets, commands }) = Input::decode(input) else { return };
    if !entries.is_empty() {
        let offsets = offsets.iter().map(|body| EntryBuilder::offsets(body, samples::NOW));
        apply_to_partition(entries.iter().map(|entry| repair::copy(entry, repair::entry)).chain(offsets));
    }
    if !commands.is_empty() {
        apply_to_directory(commands);
    }
}

fn apply_to_partition(entries: impl Iterator<Item = Bytes>) {
    let (mut partition, mut key_runs) = (samples::empty_partition(), Vec::new());
    for entry in entries.filter_map(|entry| EntryView::parse(entry).ok()) {
        // A replica stops at an entry that it cannot apply.
        let Ok(applied) = partition.apply(partition.applied().0.next(), Term(1), &entry) else { return };
        assert_eq!(applied.outcomes.len(), entry.batches().len());
        key_runs.push(applied.entry.keys);
    }
    checks::query_partition(&partition);
    let restored = Partition::restore("topic/0", &partition.state_bytes(), key_runs);
    assert_eq!(restored.expect("a replica can read its own checkpoint").state(), partition.state());
}

fn apply_to_directory(commands: Vec<Bytes>) {
    let mut directory = CLUSTER.clone();
    for command in commands.into_iter().filter_map(|command| DirectoryCommand::decode(command).ok()) {
        assert_eq!(DirectoryCommand::decode(command.encode()).as_ref(), Ok(&command));
        let _ = directory.apply(directory.applied().0.next(), Term(1), command);
    }
    checks::check_directory(&directory);
}
