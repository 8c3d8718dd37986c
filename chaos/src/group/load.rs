//! Starts and ends the member processes of one group, and collects their events.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, PipeReader};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use quorate_client::admin::GroupState;
use quorate_client::{Admin, Client, PartitionNo, Reason};

use super::audit::{audit, GroupAudit};
use super::event::{now, Event, EventKind, MemberNo};
use super::member::{Behaviour, MemberSpec, SECRET_VARIABLE};
use crate::audit::Ledger;
use crate::cluster::process::ProcessId;
use crate::cluster::ClusterAccess;
use crate::Error;

/// Longest wait for the group to become stable, or to catch up.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest wait for the members to exit, and then for the observers to remove them.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(100);

/// A group of member processes on this host. Dropping it kills them.
///
/// A new group starts at the end of the topic. Call [`Self::wait_until_stable`] before the load begins.
#[derive(Debug)]
pub struct GroupLoad {
    binary: PathBuf,
    admin: Admin,
    access: ClusterAccess,
    topic: String,
    group: String,
    /// Every member that was ever started.
    members: Mutex<BTreeMap<MemberNo, Process>>,
    events: Arc<Mutex<Vec<Event>>>,
}

#[derive(Debug)]
struct Process {
    child: Child,
    /// Ends when it has collected the process's last event.
    reader: JoinHandle<()>,
}

impl GroupLoad {
    /// A group without members. `binary` is the `quorate` binary.
    #[must_use]
    pub fn new(binary: &Path, client: &Client, access: &ClusterAccess, topic: &str, group: &str) -> Self {
        Self {
            binary: binary.to_owned(),
            admin: client.admin(),
            access: access.clone(),
            topic: topic.to_owned(),
            group: group.to_owned(),
            members: Mutex::default(),
            events: Arc::default(),
        }
    }

    /// Starts a member. It joins the group in the background.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn join(&self, behaviour: Behaviour) -> Result<MemberNo, Error> {
        let failed = |error: std::io::Error| Error::file("start", &self.binary, &error);
        let mut members = self.members.lock();
        let member = MemberNo(members.keys().last().map_or(1, |last| last.0 + 1));
        let (profile, topic, group) = (self.access.profile.clone(), self.topic.clone(), self.group.clone());
        let spec = serde_json::to_string(&MemberSpec { member, profile, topic, group, behaviour });
        let (output, writer) = std::io::pipe().map_err(failed)?;
        let mut command = Command::new(&self.binary);
        command.args(["chaos", "member", &spec.expect("the settings have string keys only")]);
        command.env(SECRET_VARIABLE, serde_json::to_string(&self.access.secret).expect("it has string keys only"));
        command.stdin(Stdio::piped()).stdout(writer.try_clone().map_err(failed)?).stderr(writer);
        // Ctrl-C is for the parent, which ends its members in order.
        let child = command.process_group(0).spawn().map_err(failed)?;
        let events = Arc::clone(&self.events);
        let reader = std::thread::spawn(move || collect(member, output, &events));
        members.insert(member, Process { child, reader });
        Ok(member)
    }

    /// Asks a member to finish its records, leave the group and exit. Does not wait for it.
    pub fn leave(&self, member: MemberNo) {
        self.members.lock().entry(member).and_modify(|process| process.child.stdin = None);
    }

    /// Kills a member with SIGKILL, and waits for its exit. Returns whether it was running.
    pub fn kill(&self, member: MemberNo) -> bool {
        self.members.lock().get_mut(&member).is_some_and(Process::kill)
    }

    /// The process ID of a member that is running.
    #[must_use]
    pub fn pid(&self, member: MemberNo) -> Option<ProcessId> {
        let mut members = self.members.lock();
        let process = members.get_mut(&member)?;
        process.is_running().then(|| ProcessId(process.child.id()))
    }

    /// The members that are running and have not been asked to leave.
    #[must_use]
    pub fn members(&self) -> Vec<MemberNo> {
        let mut members = self.members.lock();
        let active = |process: &mut Process| process.is_running() && process.child.stdin.is_some();
        members.iter_mut().filter_map(|(member, process)| active(process).then_some(*member)).collect()
    }

    /// Locks the events so far. Those of one member are in the order in which it reported them.
    pub fn events(&self) -> MutexGuard<'_, Vec<Event>> {
        self.events.lock()
    }

    /// The owner and the fencing epoch of each partition.
    ///
    /// # Errors
    /// The group is not stable: its members are not exactly [`Self::members`], a partition is moving, or an owner has
    /// not claimed its partition and stored an offset yet.
    pub async fn owners(&self) -> Result<BTreeMap<u32, (MemberNo, u64)>, Error> {
        let unstable = |problem: String| Error::new(format!("group {}: {problem}", self.group));
        let status = self.admin.describe_group(&self.group).await?;
        let (described, running) = (&status.description.members, self.members());
        let names: BTreeSet<String> = described.iter().map(|member| member.name.clone()).collect();
        if names != running.iter().map(ToString::to_string).collect() {
            return Err(unstable(format!("it has {} members, and {} are running", names.len(), running.len())));
        }
        if status.description.state != GroupState::Stable {
            return Err(unstable("it is not stable".to_owned()));
        }
        let mut owners = BTreeMap::new();
        for partition in status.partitions {
            let (number, progress) = (partition.partition.0, partition.progress?);
            let granted = described.iter().find(|member| member.partitions.contains(&PartitionNo(number)));
            let claimed = granted.filter(|member| progress.owner.as_ref() == Some(&member.name));
            let owner = claimed.and_then(|owner| running.iter().find(|member| member.to_string() == owner.name));
            let owner = owner.filter(|_| progress.offset.is_some());
            let owner = owner.ok_or_else(|| unstable(format!("partition {number} is not claimed")))?;
            owners.insert(number, (*owner, progress.epoch.get()));
        }
        Ok(owners)
    }

    /// Waits until [`Self::owners`] succeeds.
    ///
    /// # Errors
    /// It did not within 60 s.
    pub async fn wait_until_stable(&self) -> Result<BTreeMap<u32, (MemberNo, u64)>, Error> {
        poll(SETTLE_TIMEOUT, async || self.owners().await, Result::is_ok).await.map_err(|error| {
            let failure = self.events().iter().rev().find_map(|event| match &event.kind {
                EventKind::Failed(text) => Some(format!("; {}: {text}", event.member)),
                _ => None,
            });
            Error::new(format!("{error}{}", failure.unwrap_or_default()))
        })
    }

    /// Waits up to 60 s for the lag to reach 0. Returns the lag, or `None` if it cannot be read.
    pub async fn drain(&self) -> Option<u64> {
        poll(SETTLE_TIMEOUT, async || self.admin.group_lag(&self.group).await.ok(), |lag| *lag == Some(0)).await
    }

    /// Ends all members, and returns their audit and its first findings. `lag` is the result of [`Self::drain`].
    pub async fn finish(&self, ledger: &Ledger, lag: Option<u64>) -> (GroupAudit, Vec<String>) {
        self.stop().await;
        audit(&self.events(), ledger, lag)
    }

    /// Ends all members, and deletes the group if it exists.
    ///
    /// # Errors
    /// The observers do not answer, or the group has other members.
    pub async fn delete(&self) -> Result<(), Error> {
        self.stop().await;
        delete(&self.admin, &self.group).await
    }

    /// Afterwards no member runs, and all events have been collected.
    async fn stop(&self) {
        self.members().into_iter().for_each(|member| self.leave(member));
        let exited = async || self.members.lock().values().all(|process| process.reader.is_finished());
        poll(LEAVE_TIMEOUT, exited, |exited| *exited).await;
        for (&member, process) in self.members.lock().iter_mut() {
            if !process.reader.is_finished() && process.kill() {
                let kind = EventKind::Failed(format!("did not leave within {LEAVE_TIMEOUT:?}"));
                self.events().push(Event { member, at: now(), kind });
            }
        }
        poll(LEAVE_TIMEOUT, exited, |exited| *exited).await;
    }
}

impl Process {
    fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    fn kill(&mut self) -> bool {
        self.is_running() && self.child.kill().and_then(|()| self.child.wait()).is_ok()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Deletes a group if it exists. Waits for the observers to remove the members that have just left.
pub(crate) async fn delete(admin: &Admin, group: &str) -> Result<(), Error> {
    let attempt = async || admin.delete_group(group).await.err();
    match poll(LEAVE_TIMEOUT, attempt, |error| error.as_ref().is_none_or(|e| e.reason != Reason::GroupActive)).await {
        Some(refusal) if refusal.reason != Reason::UnknownGroup => {
            Err(Error::new(format!("cannot delete group {group}: {refusal}")))
        }
        _ => Ok(()),
    }
}

fn collect(member: MemberNo, output: PipeReader, events: &Mutex<Vec<Event>>) {
    for line in BufReader::new(output).lines().map_while(Result::ok) {
        // Any other line is an error message or a panic.
        let event = serde_json::from_str(&line).ok();
        events.lock().push(event.unwrap_or_else(|| Event { member, at: now(), kind: EventKind::Failed(line) }));
    }
}

/// Returns the first sample that is `done`, or the last one before the timeout.
async fn poll<T>(timeout: Duration, sample: impl AsyncFn() -> T, done: impl Fn(&T) -> bool) -> T {
    let started = Instant::now();
    loop {
        let value = sample().await;
        if done(&value) || started.elapsed() > timeout {
            return value;
        }
        tokio::time::sleep(POLL).await;
    }
}
