//! Applies a plan's fault to its victims and undoes it: by configured commands, or by [`Injection`]s on this machine.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_client::admin::NodeDescription;

use super::journal::{Journal, Undo};
use super::topology::is_observer;
use crate::cluster::fault::Injection;
use crate::cluster::network::{Cut, Impairment};
use crate::cluster::process::{signal_all, ProcessId, Signal};
use crate::cluster::store::PrivateStore;
use crate::cluster::{supervisor_of, Cluster};
use crate::drill::config::{Action, Config, Host};
use crate::drill::plan::{Direction, Fault, FaultKind};
use crate::Error;

/// Holds the active fault.
pub(super) struct Injector<'a> {
    config: &'a Config,
    journal: &'a mut Journal,
    /// The private cluster; `None` for an installed one.
    cluster: Option<&'a mut Cluster>,
    /// The private cluster's object store, if the canary topic is tiered.
    store: Option<&'a PrivateStore>,
    active: Vec<Injection>,
    powered_off: bool,
}

impl<'a> Injector<'a> {
    pub(super) fn new(
        config: &'a Config,
        journal: &'a mut Journal,
        cluster: Option<&'a mut Cluster>,
        store: Option<&'a PrivateStore>,
    ) -> Self {
        Self { config, journal, cluster, store, active: Vec::new(), powered_off: false }
    }

    pub(super) fn store(&self) -> Result<&'a PrivateStore, Error> {
        self.store.ok_or_else(|| Error::new("the cluster has no private object store"))
    }

    /// As [`PrivateStore::stall_upload`]. [`Self::undo`] releases the upload.
    pub(super) fn stall_upload(
        &mut self,
        partition: u32,
        leader: &NodeDescription,
        timeout: Duration,
    ) -> Result<Option<String>, Error> {
        let process = ProcessId(leader.pid);
        self.journal.record([Undo::resume(process)])?;
        self.store()?.stall_upload(partition, process, timeout)
    }

    /// Starts a fault. Call [`Self::undo`] afterwards, even if this fails.
    ///
    /// Returns evidence that only the injector can see, if any.
    pub(super) async fn inject(
        &mut self,
        fault: &Fault,
        victims: &[NodeDescription],
        seed: u64,
    ) -> Result<Option<String>, Error> {
        match (&self.config.commands, self.cluster.as_deref_mut()) {
            (Some(commands), None) => {
                let (action, undo) = actions(fault.kind);
                let hosts: Vec<Host> = victims.iter().map(Host::from).collect();
                let lines = hosts.iter().map(|host| commands.render(action, host, &self.config.variables));
                let lines = lines.collect::<Result<Vec<_>, _>>()?;
                self.journal.record(hosts.into_iter().map(|host| Undo::Command { action: undo, host }))?;
                let results = futures::future::join_all(lines.iter().map(|line| commands.run(line))).await;
                results.into_iter().collect::<Result<(), Error>>().map(|()| None)
            }
            (_, Some(cluster)) if fault.kind == FaultKind::PowerCut => {
                self.journal.record(cluster.pids().into_iter().map(Undo::resume))?;
                self.powered_off = true;
                let lost = cluster.cut_power()?;
                Ok(lost.then(|| "every file system lost a file that had not been flushed".to_owned()))
            }
            _ => self.inject_locally(fault, victims, seed).await.map(|()| None),
        }
    }

    async fn inject_locally(&mut self, fault: &Fault, victims: &[NodeDescription], seed: u64) -> Result<(), Error> {
        let processes = victims.iter().map(local_processes).collect::<Result<Vec<_>, _>>()?;
        let nodes: Vec<ProcessId> = processes.iter().filter_map(|host| host.last().copied()).collect();
        let hosts = processes.concat();
        let on_each =
            |injection: &dyn Fn(u64) -> Injection| victims.iter().map(|node| injection(node.id.get())).collect();
        let impair = |impairment: Impairment| on_each(&|id| Injection::Impair(id, Impairment { seed, ..impairment }));
        let unimpaired = Impairment::default();
        // `quorate dev` restarts what dies. Pausing it keeps the victims down until the fault is undone.
        let hold = Injection::Pause(self.cluster.as_ref().and_then(|cluster| cluster.dev_pid()).into_iter().collect());
        let injections: Vec<Injection> = match fault.kind {
            FaultKind::Kill | FaultKind::KillDuringUpload => vec![hold, Injection::Kill(nodes)],
            FaultKind::KillHost | FaultKind::DiskWipe => vec![hold, Injection::Kill(hosts.clone())],
            FaultKind::Pause => vec![Injection::Pause(hosts.clone())],
            FaultKind::Restart => {
                let outermost: Vec<ProcessId> = processes.iter().map(|host| host[0]).collect();
                return signal_all(&outermost, Signal::TERM);
            }
            FaultKind::Cut => on_each(&|id| Injection::Cut(id, cut_of(fault.direction))),
            FaultKind::Loss => impair(Impairment { loss: f64::from(fault.percent.unwrap_or(0)) / 100.0, ..unimpaired }),
            FaultKind::Delay => impair(Impairment { delay: fault.delay.unwrap_or_default(), ..unimpaired }),
            FaultKind::Bandwidth => {
                let bits_per_second = fault.kbit_per_second.map(|kbit| u64::from(kbit) * 1_000);
                impair(Impairment { bits_per_second, ..unimpaired })
            }
            FaultKind::DiskFull => on_each(&Injection::FillDisk),
            FaultKind::DiskHang => on_each(&Injection::HangDisk),
            FaultKind::FlipBit => on_each(&Injection::FlipBit),
            FaultKind::ObjectStoreDown => return self.store()?.set_down(true),
            FaultKind::Handoff | FaultKind::PowerCut => Vec::new(),
        };
        injections.into_iter().try_for_each(|injection| self.apply(injection))?;
        if fault.kind == FaultKind::DiskWipe {
            // A killed process exits as soon as its last write to the disk returns.
            while hosts.iter().any(|process| process.is_alive()) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            victims.iter().try_for_each(|node| self.apply(Injection::WipeDisk(node.id.get())))?;
        }
        Ok(())
    }

    fn apply(&mut self, injection: Injection) -> Result<(), Error> {
        // Namespaces and mounts end with this process. Only a paused process would outlive it.
        if let Injection::Pause(processes) = &injection {
            self.journal.record(processes.iter().copied().map(Undo::resume))?;
        }
        let result = injection.inject(self.cluster.as_deref());
        self.active.push(injection);
        result
    }

    /// Packets that the active fault has dropped or delayed so far.
    pub(super) fn affected_packets(&self) -> Result<u64, Error> {
        self.active.iter().map(|injection| injection.affected_packets(self.cluster.as_deref())).sum()
    }

    /// Ends the active fault, if any. Every step is tried, even after an error.
    pub(super) async fn undo(&mut self) -> Result<(), Error> {
        let mut results: Vec<_> =
            self.active.drain(..).rev().map(|active| active.undo(self.cluster.as_deref())).collect();
        results.extend(self.store.map(|store| store.set_down(false)));
        results.push(self.journal.undo(self.config).await.map(drop));
        if let (true, Some(cluster)) = (std::mem::take(&mut self.powered_off), self.cluster.as_deref_mut()) {
            results.push(cluster.restart());
        }
        results.into_iter().collect()
    }
}

/// The commands that start and end a fault on an installed cluster.
pub(super) fn actions(kind: FaultKind) -> (Action, Action) {
    if kind == FaultKind::Pause {
        (Action::Pause, Action::Resume)
    } else {
        (Action::Kill, Action::Start)
    }
}

fn cut_of(direction: Option<Direction>) -> Cut {
    match direction.unwrap_or(Direction::Both) {
        Direction::Both => Cut::All,
        Direction::Incoming => Cut::Incoming,
        Direction::Outgoing => Cut::Outgoing,
        Direction::Observers => Cut::Observers,
    }
}

/// The processes of a node on this machine: a data node's supervisor, then the node itself.
fn local_processes(node: &NodeDescription) -> Result<Vec<ProcessId>, Error> {
    let process = ProcessId(node.pid);
    if !process.runs_subcommand(node.role.as_str()) {
        return Err(Error::new(format!("{} does not run on this machine", node.name)));
    }
    if is_observer(node) {
        return Ok(vec![process]);
    }
    let supervisor = supervisor_of(process).ok_or_else(|| Error::new(format!("{} has no supervisor", node.name)))?;
    Ok(vec![supervisor, process])
}

/// Checks that a node of an installed cluster can be a victim without configured commands: it runs on this machine,
/// and it comes back by itself if it is killed.
pub(super) fn check_local_victim(node: &NodeDescription, kind: FaultKind) -> Result<(), Error> {
    // A process ID from another host could belong to an unrelated process here.
    if !node.address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback()) {
        return Err(Error::new(format!("{} is at {}, not on this machine's loopback", node.name, node.address)));
    }
    local_processes(node)?;
    let restarts =
        |parent: ProcessId| parent.runs_subcommand("dev") && !parent.arguments().iter().any(|a| a.ends_with("never"));
    if is_observer(node) && kind == FaultKind::Kill && !ProcessId(node.pid).stat().is_ok_and(|s| restarts(s.parent)) {
        return Err(Error::new(format!("nothing would restart {}", node.name)));
    }
    Ok(())
}
