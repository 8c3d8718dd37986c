//! The broker over real storage and caches, with the test playing the core. No wire protocol is involved.

mod fetch;
mod offsets;
mod oversize;
mod publish;
mod quotas;
mod trace;

use std::pin::pin;

use bytes::Bytes;
use quorate_host::clock::ManualClock;
use quorate_host::event_loop::{mailbox, Mailbox};
use quorate_node_core::node::effect::{AppliedEntry, StoredBatch, View};
use quorate_proto::batch::{
    BatchBuilder, BatchIdentity, BatchOptions, BatchView, Origin, Record, StoredPrefix, Suppressed,
};
use quorate_proto::control::{Assignment, Role};
use quorate_proto::ids::{
    ConfigVersion, LogIndex, Offset, PartitionNo, ProducerEpoch, ProducerId, ReplicaId, Sequence, TopicId,
};
use quorate_proto::time::LogTime;

use super::*;
use crate::config::CatchUpSettings;
use crate::limits::Quota;
use crate::read::partition_view::TailCacheBudget;
use crate::storage::{Storage, StorageSettings};

pub const CLUSTER: ClusterId = ClusterId(0xc1);

fn limits() -> ClientLimits {
    ClientLimits {
        principal: Quota { bytes_per_second: 4_000, max_bytes: 0 }.into(),
        fetch: Quota { bytes_per_second: 0, max_bytes: 0 }.into(),
        connection_publish_bytes: 1 << 20,
        connection_response_bytes: 1 << 20,
        // Enough for three small publishes.
        node_request_bytes: 3 << 10,
        node_response_bytes: 1 << 20,
        stall_timeout: Duration::from_secs(30),
    }
}

/// A node that hosts partition 0 of `orders`.
pub struct Node {
    pub broker: Arc<Broker>,
    pub closing: watch::Sender<bool>,
    view: Arc<PartitionView>,
    clock: Arc<ManualClock>,
    requests: Mailbox<CoreRequest>,
    caller: Caller,
    _dir: tempfile::TempDir,
}

fn access_from(host: u8) -> quorate_host::security::Access {
    quorate_host::security::Access::anonymous(([10, 0, 0, host], 4_000).into())
}

pub fn node() -> Node {
    node_with(limits())
}

fn node_with(limits: ClientLimits) -> Node {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open(StorageSettings { partitions: dir.path().join("p"), segment_bytes: 1 << 20 }).unwrap();
    let (storage, _) = storage.start(2, |_| {}).unwrap();
    storage.open(RaftGroupId(5));
    let assignment = Assignment {
        partition_count: 1,
        partitioner: quorate_proto::slot::Partitioner::Xxh3,
        recovered_from: None,
        lost_through: Default::default(),
        group: RaftGroupId(5),
        replica: ReplicaId(1),
        topic: "default/orders".into(),
        topic_id: TopicId(1),
        partition: PartitionNo(0),
        members: vec![(ReplicaId(1), NodeId(1)), (ReplicaId(2), NodeId(2))],
        config_version: ConfigVersion(1),
        change: None,
        retention: Default::default(),
        deleted: false,
        consumer_groups: Vec::new(),
    };
    let view = Arc::new(PartitionView::new(assignment, RaftGroupId(5), TailCacheBudget::new(1 << 20)));
    let views = Arc::new(PartitionViews::default());
    views.insert(&view);
    let clock = Arc::new(ManualClock::new(BootTime(1_000), LogTime(0)));
    let bounds = CatchUpSettings { threads: 1, cache_bytes: 1 << 20, bytes_per_second: u64::MAX };
    let catch_up = CatchUpReader::start(storage.clone(), Arc::clone(&clock) as Arc<dyn Clock>, &bounds).unwrap();
    let (post, requests) = mailbox(100);
    let (closing, closed) = watch::channel(false);
    let (catch_up, no_store) = (Arc::new(catch_up), crate::object_store::ObjectStore::open(&Default::default(), None));
    let backend = Backend {
        cluster: CLUSTER,
        node: NodeId(1),
        core: Box::new(post),
        views,
        storage,
        remote: crate::read::catch_up::RemoteReader::new(no_store, Arc::clone(&catch_up)),
        catch_up,
        clock: Arc::clone(&clock) as Arc<dyn Clock>,
        publishing_behind: Arc::default(),
        closing: closed,
        auditor: crate::audit::Auditor::without_observers(),
        security: Security::default(),
    };
    let broker = Arc::new(Broker::new(backend, limits));
    let caller = Caller { access: access_from(1), connection: broker.open_connection() };
    Node { broker, closing, view, clock, requests, caller, _dir: dir }
}

impl Node {
    fn lead(&self, high: u64) {
        self.view.set_view(View { high_watermark: Offset(high), term: Term(3), role: Role::Leader, ..View::default() });
        self.view.set_serve_until(BootTime(u64::MAX));
    }

    /// Another principal on the default caller's connection.
    fn principal(&self, host: u8) -> Caller {
        Caller { access: access_from(host), ..self.caller.clone() }
    }

    async fn fetch(&self, request: FetchRequest) -> Result<FetchResponse, Refusal> {
        self.broker.fetch(&self.caller, &request).await
    }

    /// Looks up an offset, and answers the read-index with the high watermark.
    async fn list_offset(&self, spec: OffsetSpec) -> Offset {
        let core = async {
            let CoreRequest::ReadLatest { reply, .. } = self.next_request().await else { panic!("a read") };
            reply.send(Ok((self.view.view().high_watermark, Term(3)))).unwrap();
        };
        let partition = partition();
        tokio::join!(self.broker.list_offset(&self.caller, &partition, spec), core).0.unwrap().offset
    }

    /// Fills the budget of queued publishes, except for one small publish.
    pub fn fill_publish_queue(&self) -> impl Sized {
        self.broker.queued_publishes.try_acquire(limits().node_request_bytes - 1_024).expect("the queue is empty")
    }

    /// Whether the mailbox is empty although there is no memory left to queue another publish.
    pub fn publishes_wait_for_memory(&self) -> bool {
        self.requests.sender().is_empty() && self.broker.queued_publishes.available() == 0
    }

    /// Applies a batch with these values.
    pub fn apply(&self, base: u64, values: &[&'static [u8]]) {
        self.apply_batch(base, batch(values));
    }

    /// Does what the shell does with a committed batch, and makes the node the leader.
    pub fn apply_batch(&self, base: u64, batch: Bytes) {
        let batch = BatchView::parse(batch).unwrap();
        let prefix = StoredPrefix {
            base_offset: Offset(base),
            epoch: Term(3),
            log_time: LogTime(9),
            count: batch.count(),
            visible: batch.count(),
            body_len: u32::try_from(batch.bytes().len()).unwrap(),
        };
        let stored = StoredBatch {
            base_offset: Offset(base),
            end_offset: prefix.end_offset(),
            prefix: prefix.encode(&Suppressed::default(), &Origin { principal: b"alice", ..Origin::default() }),
            body: batch.bytes().clone(),
        };
        let entry = AppliedEntry {
            index: LogIndex(base + 6),
            term: Term(3),
            log_time: LogTime(9),
            batches: vec![stored],
            keys: Bytes::new(),
            digest: Default::default(),
        };
        self.view.append(std::slice::from_ref(&entry));
        self.broker.backend.storage.append(RaftGroupId(5), vec![entry], &self.view.storage_queue_bytes);
        self.lead(prefix.end_offset().get());
    }

    pub async fn next_request(&self) -> CoreRequest {
        let mut taken = Vec::new();
        loop {
            self.requests.drain(&mut taken, 1);
            if let Some(request) = taken.pop() {
                return request;
            }
            self.requests.posted().await;
        }
    }
}

pub fn batch(values: &[&'static [u8]]) -> Bytes {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    for value in values {
        builder.push(&Record { value: Bytes::from_static(value), ..Record::default() }).unwrap();
    }
    builder.finish(BatchIdentity {
        producer: ProducerId::NONE,
        epoch: ProducerEpoch::ZERO,
        base_sequence: Sequence::ZERO,
    })
}

fn partition() -> PartitionRef {
    PartitionRef { topic: "orders".into(), partition: PartitionNo(0), group: None }
}

fn publish_of(batch: Bytes) -> PublishRequest {
    PublishRequest { partition: partition(), batch, client_id: String::new(), timeout: None }
}

fn fetch_from(offset: u64) -> FetchRequest {
    FetchRequest {
        partition: partition(),
        offset: Offset(offset),
        max_bytes: 1 << 20,
        min_bytes: 0,
        max_wait: Duration::ZERO,
        format: FetchFormat::Records,
    }
}

fn values(response: &FetchResponse) -> Vec<(u64, &[u8])> {
    let FetchPayload::Records(records) = &response.payload else { panic!("{response:?}") };
    records.iter().map(|stored| (stored.offset.get(), &stored.record.value[..])).collect()
}

#[tokio::test]
async fn an_adapter_can_publish_fetch_and_look_up_offsets() {
    let node = node();
    node.lead(0);
    let caller = Caller { access: access_from(7), connection: node.broker.open_connection() };
    let commit = async |base_offset: u64| {
        let CoreRequest::Publish { publish, reply, .. } = node.next_request().await else { panic!("a publish") };
        assert_eq!(publish.principal, "anonymous@10.0.0.7");
        node.apply_batch(base_offset, publish.batch);
        reply.send(Ok(Receipt { base_offset, ..Receipt::default() }));
    };

    let (receipt, ()) = tokio::join!(node.broker.publish(&caller, publish_of(batch(&[b"a", b"b"]))), commit(0));
    assert_eq!(receipt.unwrap().base_offset, 0);

    let (sender, receipts) = std::sync::mpsc::channel();
    let mut publisher = node.broker.publisher(&caller);
    for value in [b"c", b"d"] {
        let sender = sender.clone();
        publisher.submit(publish_of(batch(&[value])), move |receipt| sender.send(receipt).unwrap()).await;
    }
    commit(2).await;
    commit(3).await;
    assert_eq!(receipts.try_iter().map(|receipt| receipt.unwrap().base_offset).collect::<Vec<_>>(), [2, 3]);

    assert_eq!(node.list_offset(OffsetSpec::Earliest).await, Offset(0));
    assert_eq!(node.list_offset(OffsetSpec::Latest).await, Offset(4));
    let response = node.broker.fetch(&caller, &fetch_from(1)).await.unwrap();
    assert_eq!(values(&response), [(1, &b"b"[..]), (2, b"c"), (3, b"d")]);
    assert_eq!((response.next_offset, response.high_watermark), (Offset(4), Offset(4)));
}
