//! A coordinator's hold on the offsets of one group in one topic (protocol G7).
//!
//! The coordinator joins the group at the observers like a native member, and is granted all partitions. It claims a
//! partition before it reads or writes its offset, which fences every earlier coordinator.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError;
use quorate_host::security::Forwarded;
use quorate_proto::groups::{GroupName, HEARTBEAT_INTERVAL, SESSION_TIMEOUT};
use quorate_proto::ids::NodeId;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::v1::groups_client::GroupsClient;
use quorate_proto::v1::join_response::Kind;
use quorate_proto::v1::offsets_client::OffsetsClient;
use quorate_proto::v1::{self, Grant, MemberAssignment, MemberDescription, MemberHeartbeat};
use tokio::sync::{mpsc, watch, Mutex};
use tokio::time::{sleep, timeout, Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use crate::cluster::{operation_id, refusal_of, response, Cluster, Topic};
use crate::concurrently;
use crate::error::{is_transient, KafkaError};

/// The delay before joining again while this node's previous lease is being removed.
const REJOIN_DELAY: Duration = Duration::from_millis(20);
/// The time for each step of a release. Afterwards the next claim fences this one all the same.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
enum State {
    Joining,
    /// The grants, indexed by partition.
    Held(Arc<[Grant]>),
    Ended(KafkaError),
}

/// The coordinator's claim of one partition.
#[derive(Debug, Default)]
struct Claim {
    is_made: bool,
    last_sequence: u64,
    /// The committed offset and its metadata. `None` if there is none, or a commit's outcome is unknown.
    committed: Option<(u64, String)>,
}

/// What a commit has done.
#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    /// The epoch of the grant.
    pub epoch: u64,
    pub before: Option<u64>,
    pub after: Option<u64>,
    /// As `CommitResponse.skipped_deleted`.
    pub skipped_deleted: u64,
}

/// Dropping it leaves the group.
pub(super) struct Lease {
    cluster: Arc<Cluster>,
    group: GroupName,
    topic: Arc<Topic>,
    state: watch::Receiver<State>,
    /// The Kafka clients to report to the observers. The session ends when this is dropped.
    clients: watch::Sender<Vec<MemberDescription>>,
    /// Each lock is held for a whole call, so that a partition's commits apply in the order in which they were allowed.
    claims: Vec<Mutex<Claim>>,
    is_fenced: AtomicBool,
}

impl Lease {
    /// Starts to join the group.
    pub fn request(cluster: &Arc<Cluster>, group: &GroupName, topic: &Arc<Topic>) -> Self {
        let ((state_sender, state), (clients, reported)) = (watch::channel(State::Joining), watch::channel(Vec::new()));
        let identity = v1::MemberIdentity {
            group: group.to_string(),
            topic: topic.full_name.clone(),
            topic_id: topic.id.as_bytes().to_vec().into(),
            member_id: operation_id(),
            name: member_name(cluster.node()),
            kafka_coordinator: cluster.node().get(),
            ..Default::default()
        };
        let (cluster, partitions) = (Arc::clone(cluster), topic.partitions.len());
        let session =
            Session { cluster: Arc::clone(&cluster), identity, partitions, state: state_sender, group_epoch: 0 };
        tokio::spawn(session.run(reported));
        let claims = (0..partitions).map(|_| Mutex::default()).collect();
        Self {
            cluster,
            group: group.clone(),
            topic: Arc::clone(topic),
            state,
            clients,
            claims,
            is_fenced: false.into(),
        }
    }

    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Whether the lease was refused or has been lost. That is final.
    pub fn has_ended(&self) -> bool {
        self.is_fenced.load(Ordering::Relaxed) || matches!(*self.state.borrow(), State::Ended(_))
    }

    /// Sets the clients that `quorate group describe` shows.
    pub fn report(&self, clients: Vec<MemberDescription>) {
        self.clients.send_replace(clients);
    }

    /// Waits until the observers have granted all partitions.
    pub async fn grants(&self) -> Result<Arc<[Grant]>, KafkaError> {
        let mut state = self.state.clone();
        let settled = state.wait_for(|state| !matches!(state, State::Joining)).await.map(|state| state.clone());
        match settled {
            Ok(State::Held(grants)) => Ok(grants),
            Ok(State::Ended(error)) => Err(error),
            _ => Err(ResponseError::NotCoordinator.into()),
        }
    }

    /// Fences earlier coordinators in a partition, and waits for this one's commit in flight. Returns the grant.
    pub async fn fence(&self, partition: usize) -> Result<Grant, KafkaError> {
        let grant = self.grants().await?[partition];
        self.claim(grant, &mut *self.claims[partition].lock().await).await.map(|()| grant)
    }

    /// Sets the committed offset of a partition, provided that `check` passes immediately before.
    pub async fn commit(
        &self,
        partition: usize,
        commit: v1::KafkaCommit,
        metadata: String,
        check: impl FnOnce() -> Result<(), KafkaError>,
    ) -> Result<Move, KafkaError> {
        let grant = self.grants().await?[partition];
        let mut claim = self.claims[partition].lock().await;
        self.claim(grant, &mut claim).await?;
        check()?;
        let known = claim.committed.take();
        // An empty commit appends nothing to the log.
        let mut request = v1::CommitRequest::default();
        if known.as_ref().is_none_or(|known| known.0 != commit.offset || known.1 != metadata) {
            request.kafka = Some(commit);
            request.metadata = Some(metadata.clone());
        }
        let committed = self.send_commit(grant, &mut claim, request).await?;
        claim.committed = committed.offset.map(|offset| (offset, metadata));
        Ok(Move {
            epoch: grant.epoch,
            // The response to a retry no longer has the previous offset.
            before: known.map(|(offset, _)| offset).or(committed.previous_offset),
            after: committed.offset,
            skipped_deleted: committed.skipped_deleted,
        })
    }

    /// Ends the claims and leaves the group. When this returns, the observers have normally removed the coordinator.
    pub async fn release(self) {
        let State::Held(grants) = self.state.borrow().clone() else { return };
        let lease = &self;
        let releases = concurrently(grants.to_vec(), |grant| async move {
            let mut claim = lease.claims[grant.partition as usize].lock().await;
            if claim.is_made {
                let _ = lease
                    .send_commit(grant, &mut claim, v1::CommitRequest { release: true, ..Default::default() })
                    .await;
            }
        });
        let _ = timeout(RELEASE_TIMEOUT, releases).await;
        let mut state = self.state.clone();
        drop(self);
        let _ = state.wait_for(|state| matches!(state, State::Ended(_))).await;
    }

    async fn claim(&self, grant: Grant, claim: &mut Claim) -> Result<(), KafkaError> {
        if claim.is_made {
            return Ok(());
        }
        let claimed = self.cluster.call_leader(&self.topic, grant.partition, |channel, partition| async move {
            let request = v1::ClaimRequest {
                partition: Some(partition),
                group: self.group.to_string(),
                grant: Some(grant),
                member: member_name(self.cluster.node()),
                ..Default::default()
            };
            response(OffsetsClient::new(channel).claim(Forwarded::DataNode.request(request)).await)
        });
        let progress = claimed.await.map_err(|refusal| self.error(refusal))?.progress.unwrap_or_default();
        (claim.is_made, claim.committed) = (true, progress.offset.map(|offset| (offset, progress.metadata)));
        Ok(())
    }

    async fn send_commit(
        &self,
        grant: Grant,
        claim: &mut Claim,
        request: v1::CommitRequest,
    ) -> Result<v1::CommitResponse, KafkaError> {
        claim.last_sequence += 1;
        let (group, epoch, sequence) = (self.group.to_string(), grant.epoch, claim.last_sequence);
        let request = &v1::CommitRequest { group, epoch, sequence, ..request };
        let committed = self.cluster.call_leader(&self.topic, grant.partition, |channel, partition| async move {
            let request = v1::CommitRequest { partition: Some(partition), ..request.clone() };
            response(OffsetsClient::new(channel).commit(Forwarded::DataNode.request(request)).await)
        });
        committed.await.map_err(|refusal| self.error(refusal))
    }

    fn error(&self, refusal: Refusal) -> KafkaError {
        self.is_fenced.fetch_or(refusal.reason == Reason::StaleMember, Ordering::Relaxed);
        KafkaError::of_group(refusal)
    }
}

fn member_name(node: NodeId) -> String {
    format!("kafka clients via {node}")
}

/// One open `Groups.Join` stream.
struct Stream {
    heartbeats: mpsc::Sender<MemberHeartbeat>,
    responses: Streaming<v1::JoinResponse>,
}

impl Stream {
    async fn next_assignment(&mut self) -> Result<MemberAssignment, Refusal> {
        match self.responses.message().await.map_err(refusal_of)?.and_then(|response| response.kind) {
            Some(Kind::Assignment(assignment)) => Ok(assignment),
            Some(Kind::Error(error)) => Err(error.into()),
            None => Err(Refusal::new(Reason::Unreachable, "the stream has ended", "the observer leader", "retry")),
        }
    }
}

/// The task that keeps a lease's membership at the observers.
struct Session {
    cluster: Arc<Cluster>,
    identity: v1::MemberIdentity,
    partitions: usize,
    state: watch::Sender<State>,
    group_epoch: u64,
}

impl Session {
    async fn run(mut self, mut clients: watch::Receiver<Vec<MemberDescription>>) {
        let started = Instant::now();
        let error = loop {
            let Err(refusal) = self.serve(&mut clients).await else { break ResponseError::NotCoordinator.into() };
            let is_held = matches!(*self.state.borrow(), State::Held(_));
            if is_held && is_transient(&refusal) && clients.has_changed().is_ok() {
                // Grants stay valid while the observers elect a leader.
                sleep(REJOIN_DELAY).await;
                continue;
            }
            if refusal.reason == Reason::LimitExceeded {
                // JoinGroup has no field for this explanation.
                tracing::warn!(group = self.identity.group, "Kafka clients cannot join: {refusal}");
            }
            if is_held || refusal.reason != Reason::GroupActive {
                break KafkaError::of_group(refusal);
            }
            let kind = match describe_group(&self.cluster, &self.identity.group).await {
                Ok(group) if group.kafka_coordinator == 0 && !group.members.is_empty() => {
                    ResponseError::InconsistentGroupProtocol
                }
                Ok(group) if ![0, self.identity.kafka_coordinator].contains(&group.kafka_coordinator) => {
                    ResponseError::NotCoordinator
                }
                _ if started.elapsed() > SESSION_TIMEOUT => ResponseError::CoordinatorLoadInProgress,
                _ => {
                    sleep(REJOIN_DELAY).await;
                    continue;
                }
            };
            break KafkaError::new(kind, refusal.message);
        };
        tracing::debug!(group = self.identity.group, topic = self.identity.topic, why = %error.message, "the lease has ended");
        self.state.send_replace(State::Ended(error));
    }

    /// Serves one stream. Returns `Ok` after the lease has been dropped.
    async fn serve(&mut self, clients: &mut watch::Receiver<Vec<MemberDescription>>) -> Result<(), Refusal> {
        let first = &MemberHeartbeat { identity: Some(self.identity.clone()), ..self.heartbeat(clients) };
        let opened = self.cluster.call_observers(|channel| async move {
            let (heartbeats, outgoing) = mpsc::channel(1);
            let _ = heartbeats.try_send(first.clone());
            let request = Forwarded::DataNode.request(ReceiverStream::new(outgoing));
            let mut stream =
                Stream { heartbeats, responses: response(GroupsClient::new(channel).join(request).await)? };
            stream.next_assignment().await.map(|assignment| (stream, assignment))
        });
        let (mut stream, assignment) = opened.await?;
        self.accept(assignment)?;
        let mut interval = tokio::time::interval(HEARTBEAT_INTERVAL);
        loop {
            tokio::select! {
                assignment = stream.next_assignment() => {
                    self.accept(assignment?)?;
                    continue;
                }
                _ = interval.tick() => {}
                changed = clients.changed() => if changed.is_err() { break },
            }
            // If the previous heartbeat is still queued, the next one carries the same information.
            let _ = stream.heartbeats.try_send(self.heartbeat(clients));
        }
        // The observer ends its side once it has removed the member.
        let Stream { heartbeats, mut responses } = stream;
        drop(heartbeats);
        let _ = timeout(RELEASE_TIMEOUT, async { while let Ok(Some(_)) = responses.message().await {} }).await;
        Ok(())
    }

    fn accept(&mut self, MemberAssignment { group_epoch, mut grants, .. }: MemberAssignment) -> Result<(), Refusal> {
        if group_epoch < self.group_epoch {
            return Ok(());
        }
        self.group_epoch = group_epoch;
        grants.sort_by_key(|grant| grant.partition);
        let state = self.state.borrow().clone();
        match state {
            State::Joining if grants.len() == self.partitions => {
                drop(self.state.send_replace(State::Held(grants.into())))
            }
            // Another coordinator or a reset may have moved the offsets in between.
            State::Held(held) if *held != *grants => {
                let what = "the coordinator has lost its grants";
                return Err(Refusal::new(Reason::StaleMember, what, &self.identity.group, "join again"));
            }
            _ => {}
        }
        Ok(())
    }

    fn heartbeat(&self, clients: &watch::Receiver<Vec<MemberDescription>>) -> MemberHeartbeat {
        let held = if let State::Held(grants) = &*self.state.borrow() { grants.to_vec() } else { Vec::new() };
        MemberHeartbeat {
            group_epoch: self.group_epoch,
            held,
            kafka_members: clients.borrow().clone(),
            ..Default::default()
        }
    }
}

/// Asks the observers about a group, with the node's own rights.
pub(super) async fn describe_group(cluster: &Cluster, group: &str) -> Result<v1::GroupDescription, Refusal> {
    let described = cluster.call_observers(|channel| async move {
        let request = Forwarded::DataNode.request(v1::DescribeGroupRequest { group: group.to_owned() });
        response(GroupsClient::new(channel).describe_group(request).await)
    });
    described.await
}
