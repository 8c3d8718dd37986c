//! The one implementation of each fault, shared by drills and by `quorate bench failover`.

use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::handle::Cluster;
use crate::cluster::network::{Cut, Impairment, Networks};
use crate::cluster::process::{signal_all, ProcessId, Signal};
use crate::cluster::volume::Volume;
use crate::Error;

/// Position of the byte that [`Injection::FlipBit`] changes: inside the first records of a segment.
const FLIPPED_BYTE: u64 = 300;

/// A fault aimed at specific processes or at a specific data node (by node ID).
#[derive(Clone, Debug, PartialEq)]
pub enum Injection {
    /// SIGKILL, in the given order. List a supervisor before its node, or it reports the node's exit.
    Kill(Vec<ProcessId>),
    /// SIGSTOP until undone.
    Pause(Vec<ProcessId>),
    /// Drops all packets of the node's host in the given directions.
    Cut(u64, Cut),
    /// Makes the links of the node's host lossy, slow or bandwidth-limited.
    Impair(u64, Impairment),
    /// Freezes the node's file system, so that every write blocks.
    HangDisk(u64),
    /// Takes all free space on the node's file system.
    FillDisk(u64),
    /// Deletes the node's data directory. The node must not be running.
    WipeDisk(u64),
    /// Flips one bit in the node's largest segment file.
    FlipBit(u64),
}

impl Injection {
    /// Starts the fault. `cluster` is the private cluster; only process faults work without one.
    ///
    /// # Errors
    /// The cluster lacks the networks or file systems that the fault needs, or the operating system refused.
    pub fn inject(&self, cluster: Option<&Cluster>) -> Result<(), Error> {
        match self {
            Self::Kill(processes) => signal_all(processes, Signal::KILL),
            Self::Pause(processes) => signal_all(processes, Signal::STOP),
            Self::Cut(node, cut) => networks(cluster)?.cut(*node, *cut),
            Self::Impair(node, impairment) => networks(cluster)?.impair(*node, *impairment),
            Self::HangDisk(node) => volume(cluster, *node)?.freeze(),
            Self::FillDisk(node) => volume(cluster, *node)?.fill(),
            Self::WipeDisk(node) => {
                let dir = data_dir(cluster, *node)?;
                std::fs::remove_dir_all(&dir).map_err(|error| Error::file("delete", &dir, &error))
            }
            Self::FlipBit(node) => flip_bit(&data_dir(cluster, *node)?),
        }
    }

    /// Ends the fault. Does nothing if the fault is not active, or if it is the cluster's job to repair it.
    ///
    /// # Errors
    /// As [`Self::inject`].
    pub fn undo(&self, cluster: Option<&Cluster>) -> Result<(), Error> {
        match self {
            Self::Pause(processes) => {
                // Resume a node before its supervisor. A process that has exited needs no signal.
                processes.iter().rev().for_each(|process| drop(process.signal(Signal::CONT)));
                Ok(())
            }
            Self::Cut(node, _) | Self::Impair(node, _) => networks(cluster)?.heal(*node),
            Self::HangDisk(node) => volume(cluster, *node)?.thaw(),
            Self::FillDisk(node) => volume(cluster, *node)?.free(),
            Self::Kill(_) | Self::WipeDisk(_) | Self::FlipBit(_) => Ok(()),
        }
    }

    /// For a network fault that is active: the number of packets that it has dropped or delayed. Otherwise 0.
    ///
    /// # Errors
    /// As [`Self::inject`].
    pub fn affected_packets(&self, cluster: Option<&Cluster>) -> Result<u64, Error> {
        match self {
            Self::Cut(node, _) | Self::Impair(node, _) => networks(cluster)?.affected_packets(*node),
            _ => Ok(0),
        }
    }
}

fn networks(cluster: Option<&Cluster>) -> Result<&Networks, Error> {
    cluster.and_then(Cluster::networks).ok_or_else(|| Error::new("the data nodes have no network namespaces"))
}

fn volume(cluster: Option<&Cluster>, node: u64) -> Result<&Volume, Error> {
    let dir = data_dir(cluster, node)?;
    let volume = cluster.and_then(|cluster| cluster.volumes().iter().find(|volume| volume.path().starts_with(&dir)));
    volume.map(AsRef::as_ref).ok_or_else(|| Error::new(format!("node-{node} has no file system of its own")))
}

fn data_dir(cluster: Option<&Cluster>, node: u64) -> Result<PathBuf, Error> {
    let cluster = cluster.ok_or_else(|| Error::new("disk faults need a private cluster"))?;
    Ok(cluster.files().data(&format!("node-{node}")))
}

fn flip_bit(data_dir: &Path) -> Result<(), Error> {
    let (mut folders, mut segments) = (vec![data_dir.join("partitions")], Vec::new());
    while let Some(folder) = folders.pop() {
        for path in std::fs::read_dir(&folder).into_iter().flatten().flatten().map(|entry| entry.path()) {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "segment") {
                segments.push((path.metadata().map_or(0, |file| file.len()), path));
            }
        }
    }
    let (_, path) = segments.into_iter().max().ok_or_else(|| Error::new("the node has no segment file yet"))?;
    let flip = || {
        let file = std::fs::File::options().read(true).write(true).open(&path)?;
        let mut byte = [0];
        file.read_exact_at(&mut byte, FLIPPED_BYTE)?;
        file.write_all_at(&[byte[0] ^ 4], FLIPPED_BYTE)?;
        file.sync_data()
    };
    flip().map_err(|error| Error::file("change", &path, &error))
}
