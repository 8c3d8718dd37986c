//! The task that runs a group consumer's core: it executes effects, and feeds back responses, routes and time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::access::Right;
use quorate_proto::groups::GroupName;
use quorate_proto::refusal::Refusal;
use quorate_proto::v1;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::task::{AbortHandle, JoinError, JoinSet};

use super::consumer::GroupConsumer;
use super::handle::GroupHandle;
use super::join_stream::{self, StreamInput};
use super::requests::Requests;
use super::shared::Shared;
use super::telemetry::Telemetry;
use crate::core::group::{Effect, GroupCore, GroupEvent, RequestId, Response, StreamId};
use crate::core::routes::TopicRoutes;
use crate::net::context::ClientContext;
use crate::net::security::needing;
use crate::net::transport::channels::Purpose;

/// The number of unread events that are kept.
const EVENTS_MAX: usize = 4_096;
/// The capacity of the queues to and from the `Join` streams.
const STREAM_QUEUE: usize = 16;
/// How long a closed stream waits for the observer to confirm that the member has left.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest sleep. The runtime's clock may stop while the host is suspended, and the core's does not.
const SLEEP_MAX: Duration = Duration::from_secs(1);

type Completed = (RequestId, Result<Response, Refusal>);

pub(super) struct Driver {
    shared: Arc<Shared>,
    requests: Arc<Requests>,
    running: JoinSet<Completed>,
    cancellable: BTreeMap<RequestId, AbortHandle>,
    stream_tasks: JoinSet<()>,
    /// Dropping the second sender starts the stream's [`LEAVE_TIMEOUT`].
    streams: BTreeMap<StreamId, (mpsc::Sender<v1::MemberHeartbeat>, oneshot::Sender<()>)>,
    stream_inputs: mpsc::Sender<StreamInput>,
    events: broadcast::Sender<GroupEvent>,
    joined: Option<oneshot::Sender<()>>,
    telemetry: Telemetry,
}

impl Driver {
    /// Starts the task. The receiver completes when the member has joined, and fails if it has ended first.
    pub fn spawn(
        context: Arc<ClientContext>,
        topic: Arc<TopicRoutes>,
        group: &GroupName,
        core: GroupCore,
    ) -> (GroupConsumer, oneshot::Receiver<()>) {
        let shared = Arc::new(Shared::new(Arc::clone(&context), &topic, core));
        let (stream_inputs, from_streams) = mpsc::channel(STREAM_QUEUE);
        let (events, unread_events) = broadcast::channel(EVENTS_MAX);
        let (joined, has_joined) = oneshot::channel();
        let driver = Self {
            telemetry: Telemetry::new(group.as_str(), &topic.name),
            requests: Arc::new(Requests::new(context, topic, shared.outages.clone(), group.clone())),
            shared: Arc::clone(&shared),
            running: JoinSet::new(),
            cancellable: BTreeMap::new(),
            stream_tasks: JoinSet::new(),
            streams: BTreeMap::new(),
            stream_inputs,
            events,
            joined: Some(joined),
        };
        let task = tokio::spawn(driver.run(from_streams));
        (GroupConsumer::new(GroupHandle::new(shared, unread_events), task), has_joined)
    }

    async fn run(mut self, mut from_streams: mpsc::Receiver<StreamInput>) -> Result<(), Refusal> {
        let context = Arc::clone(&self.shared.context);
        let mut routes = context.routes.clone();
        let mut routes_changed = true;
        let (mut completed, mut stream_inputs) = (Vec::new(), Vec::new());
        loop {
            completed.extend(std::iter::from_fn(|| self.running.try_join_next()).filter_map(unless_cancelled));
            while self.stream_tasks.try_join_next().is_some() {}
            let observers = std::mem::take(&mut routes_changed).then(|| {
                let state = routes.borrow_and_update();
                (state.table.observer_leader.clone(), state.candidates(&context.observers))
            });
            let work = self.shared.poll(|core, now| {
                observers.into_iter().for_each(|(leader, all)| core.on_observers(&leader, &all));
                stream_inputs.drain(..).for_each(|(stream, response)| core.on_stream(now, stream, response));
                for (id, response) in completed.drain(..) {
                    self.cancellable.remove(&id);
                    core.on_response(now, id, response);
                }
            });
            self.telemetry.on_poll(work.deliveries, work.buffered_bytes);
            // Operations may have been settled after `Closed`, in the same call.
            if let Some(outcome) = work.effects.into_iter().filter_map(|effect| self.execute(effect)).last() {
                drop(from_streams);
                while self.stream_tasks.join_next().await.is_some() {}
                return outcome;
            }
            let sleep = work.deadline.since(context.now()).min(SLEEP_MAX);
            if sleep.is_zero() {
                tokio::task::coop::consume_budget().await;
            }
            tokio::select! {
                biased;
                _ = from_streams.recv_many(&mut stream_inputs, STREAM_QUEUE) => {}
                Ok(()) = routes.changed() => routes_changed = true,
                Some(task) = self.running.join_next() => completed.extend(unless_cancelled(task)),
                () = self.shared.wake_driver.notified() => {}
                () = std::future::ready(()), if sleep.is_zero() => {}
                () = tokio::time::sleep(sleep) => {}
            }
        }
    }

    /// Returns the outcome of [`Effect::Closed`].
    fn execute(&mut self, effect: Effect) -> Option<Result<(), Refusal>> {
        match effect {
            Effect::OpenStream { stream, address, heartbeat } => {
                self.open(stream, address);
                self.send(stream, heartbeat);
            }
            Effect::Heartbeat(stream, heartbeat) => self.send(stream, heartbeat),
            Effect::CloseStream(stream) => drop(self.streams.remove(&stream)),
            Effect::Request(id, request) => {
                self.telemetry.on_request(&request);
                let requests = Arc::clone(&self.requests);
                let task = self.running.spawn(async move {
                    let response = requests.execute(id.partition, request).await;
                    (id, response.map_err(|refusal| needing(Right::Consume, refusal)))
                });
                self.cancellable.insert(id, task);
            }
            Effect::Cancel(id) => self.cancellable.remove(&id).iter().for_each(AbortHandle::abort),
            Effect::Settled(ticket, outcome) => self.shared.settle(ticket, outcome),
            Effect::Event(event) => {
                self.telemetry.on_event(&event);
                // No receiver is left once the application has dropped all its handles.
                let _ = self.events.send(event);
            }
            Effect::Joined => drop(self.joined.take().map(|joined| joined.send(()))),
            Effect::Closed(outcome) => return Some(outcome),
        }
        None
    }

    fn open(&mut self, stream: StreamId, address: String) {
        let (heartbeats, to_send) = mpsc::channel(STREAM_QUEUE);
        let (open, closed) = oneshot::channel();
        let channel = self.requests.channels.get(Purpose::Join, &address);
        let run = join_stream::run(stream, address, channel, to_send, self.stream_inputs.clone());
        self.stream_tasks.spawn(async move {
            let timeout = async {
                let _ = closed.await;
                tokio::time::sleep(LEAVE_TIMEOUT).await;
            };
            tokio::select! {
                () = run => {}
                () = timeout => {}
            }
        });
        self.streams.insert(stream, (heartbeats, open));
    }

    fn send(&self, stream: StreamId, heartbeat: v1::MemberHeartbeat) {
        if let Some((heartbeats, _)) = self.streams.get(&stream) {
            // Every heartbeat has the complete state, so the next one makes up for a dropped one.
            let _ = heartbeats.try_send(heartbeat);
        }
    }
}

/// Passes on the panic of a request's task, because the core would wait for its response for ever.
fn unless_cancelled(task: Result<Completed, JoinError>) -> Option<Completed> {
    task.map_err(|error| error.try_into_panic().map(|panic| std::panic::resume_unwind(panic))).ok()
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.orphan();
    }
}
