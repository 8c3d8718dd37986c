//! Where the tasks of one connection run. They move together, between two polls.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_proto::time::BootTime;
use tokio::runtime::Handle;
use tokio::sync::watch;

/// So long after its last answer from the segments a connection stays with the catch-up threads: it may read several partitions.
const STAYS: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    /// Neither of the others.
    Other,
    /// It was answered from the segments, last at this time.
    CatchesUp(BootTime),
    /// It has published.
    Publishes,
}

#[derive(Debug)]
struct Inner {
    /// Tells of a change only if the runtime changes with it.
    used: watch::Sender<Use>,
    shard: Handle,
    catch_up: Handle,
}

/// See the module. Clones are of the same connection.
#[derive(Clone, Debug)]
pub struct Placement(Arc<Inner>);

impl Placement {
    /// On the present runtime, which is the shard's.
    #[must_use]
    pub fn new(catch_up: Handle) -> Self {
        Self(Arc::new(Inner { used: watch::Sender::new(Use::Other), shard: Handle::current(), catch_up }))
    }

    /// It publishes: from now on it stays with the shard, whatever it reads.
    pub(super) fn publishes(&self) {
        self.change(|_| Use::Publishes);
    }

    /// It asks for something else than records, which is not to wait behind readers.
    pub(super) fn asks(&self) {
        self.change(|used| if used == Use::Publishes { used } else { Use::Other });
    }

    /// A fetch is answered `now`: from `behind` the tail, or not.
    pub fn fetched(&self, behind: bool, now: BootTime) {
        self.change(|used| match used {
            Use::Publishes => used,
            _ if behind => Use::CatchesUp(now),
            Use::CatchesUp(last) if now.since(last) < STAYS => used,
            _ => Use::Other,
        });
    }

    fn change(&self, next: impl FnOnce(Use) -> Use) {
        self.0.used.send_if_modified(|used| {
            let before = std::mem::replace(used, next(*used));
            matches!(before, Use::CatchesUp(_)) != matches!(used, Use::CatchesUp(_))
        });
    }

    /// Runs a task of the connection, wherever that is.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.follow(Box::pin(task));
    }

    fn follow(&self, mut task: BoxFuture<'static, ()>) {
        let (placement, mut used) = (self.clone(), self.0.used.subscribe());
        let runtime = match *used.borrow_and_update() {
            Use::Publishes => return drop(self.0.shard.spawn(task)),
            Use::Other => &self.0.shard,
            Use::CatchesUp(_) => &self.0.catch_up,
        };
        runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = used.changed() => placement.follow(task),
                () = &mut task => {}
            }
        });
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Placement {
    fn execute(&self, task: F) {
        self.spawn(task);
    }
}
