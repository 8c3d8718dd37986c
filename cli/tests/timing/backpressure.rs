//! Backpressure and load shedding: which requests are refused first, with which reason, and with which retry delay.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::channel::mpsc;
use futures::future::join_all;
use futures::stream::{self, StreamExt};
use quorate_chaos::cluster::process::{signal_all, ProcessId, Signal};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_ops::dev_layout::NODES;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::publish_request::Payload;
use quorate_proto::v1::publish_response::Result as Answer;
use quorate_proto::v1::subscribe_request::Kind;
use quorate_proto::v1::{self, Priority, Reason};
use tonic::transport::{Channel, Endpoint};
use tonic::Streaming;

use crate::common::{cluster_with_config, peak_memory_mib, pipe, quorate, runtime, until};

const TOPIC: &str = "orders";

async fn connect(node: SocketAddr) -> LogClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{node}")).expect("an address");
    LogClient::new(endpoint.connect().await.unwrap_or_else(|e| panic!("{node}: {e}")))
}

/// The processes of the first partition, which is healthy.
struct Fixture {
    leader: SocketAddr,
    leader_pid: ProcessId,
    followers: Vec<ProcessId>,
}

impl Fixture {
    async fn of(cluster: &Cluster) -> Self {
        let view = ClusterView::new(&cluster.client().await.unwrap_or_else(|e| panic!("{e}")));
        let leader = view.wait_healthy(TOPIC, 0).await.unwrap_or_else(|e| panic!("{e}")).leader_id();
        let mut followers = Vec::new();
        for id in (1..=NODES).filter(|id| *id != leader) {
            followers.push(view.pid("server", id).await.unwrap_or_else(|e| panic!("{e}")));
        }
        let leader_pid = view.pid("server", leader).await.unwrap_or_else(|e| panic!("{e}"));
        Self { leader: cluster.ports().node(leader), leader_pid, followers }
    }

    /// The leader's peak memory, in MiB.
    fn memory(&self) -> u64 {
        peak_memory_mib(self.leader_pid)
    }

    fn followers(&self, signal: Signal) {
        signal_all(&self.followers, signal).unwrap_or_else(|e| panic!("{e}"));
    }

    /// Opens a raw publish stream. Unlike the SDK, it never retries.
    async fn publisher(&self) -> Publisher {
        let mut log = connect(self.leader).await;
        let (requests, sent) = mpsc::unbounded();
        let answers = log.publish(sent).await.unwrap_or_else(|e| panic!("{e}")).into_inner();
        Publisher { requests, answers, sent: 0, reported: BTreeMap::new() }
    }
}

struct Publisher {
    requests: mpsc::UnboundedSender<v1::PublishRequest>,
    answers: Streaming<v1::PublishResponse>,
    sent: u64,
    /// The refusal for each request tag, or `None` if it was committed.
    reported: BTreeMap<u64, Option<v1::Error>>,
}

impl Publisher {
    fn send(&mut self, priority: Priority, bytes: usize) {
        let records = vec![v1::Record { value: vec![b'x'; bytes].into(), ..v1::Record::default() }];
        let request = v1::PublishRequest {
            tag: self.sent,
            partition: Some(v1::Partition { topic: TOPIC.to_owned(), partition: 0, raft_group_id: 0 }),
            payload: Some(Payload::Records(v1::Records { records, priority: priority.into(), ..Default::default() })),
            ..v1::PublishRequest::default()
        };
        self.requests.unbounded_send(request).expect("the stream is open");
        self.sent += 1;
    }

    /// Waits for the next answer, and returns its refusal, if any.
    async fn next_answer(&mut self) -> Option<v1::Error> {
        let answer = self.answers.message().await.unwrap_or_else(|e| panic!("{e}")).expect("an answer");
        let refusal = match answer.result {
            Some(Answer::Receipt(_)) => None,
            Some(Answer::Error(error)) => Some(error),
            other => panic!("{other:?}"),
        };
        self.reported.insert(answer.tag, refusal.clone());
        refusal
    }

    /// Waits for all answers, and returns them in the order of the requests.
    async fn outcomes(mut self) -> Vec<Option<v1::Error>> {
        while (self.reported.len() as u64) < self.sent {
            self.next_answer().await;
        }
        self.reported.into_values().collect()
    }
}

/// Whether the request was refused with this reason. Such a refusal must be decisive and have a retry delay.
fn is_refused_with(reason: Reason, outcome: &Option<v1::Error>) -> bool {
    let refusal = outcome.as_ref().filter(|error| error.reason() == reason);
    refusal.inspect(|error| assert!(!error.maybe_applied && error.retry_after_ms > 0, "{error:?}")).is_some()
}

#[test]
#[ignore = "long: saturates the machine"]
fn degraded_mode_refuses_low_priority_first_and_core_last() {
    let _exclusive = crate::exclusive();
    const ORDER: [Priority; 3] = [Priority::Low, Priority::Normal, Priority::Core];
    let cluster = cluster_with_config("degraded_after_ms = 150");
    let mut steps = BTreeSet::new();
    // A slow machine may skip a step, so repeat until all have been seen.
    until("each step of degraded mode", || {
        let outcomes = runtime().block_on(async {
            let fixture = Fixture::of(&cluster).await;
            let mut publisher = fixture.publisher().await;
            fixture.followers(Signal::STOP);
            // Every third request has core priority.
            while !publisher.reported.keys().any(|number| number % 3 == 2) {
                ORDER.into_iter().for_each(|priority| publisher.send(priority, 10));
                let listening = async {
                    loop {
                        publisher.next_answer().await;
                    }
                };
                let _ = tokio::time::timeout(Duration::from_millis(20), listening).await;
            }
            fixture.followers(Signal::CONT);
            publisher.outcomes().await
        });
        for three in outcomes.chunks(3).filter(|three| three.iter().flatten().all(|e| e.reason() == Reason::Degraded)) {
            steps.insert(three.iter().map(|outcome| is_refused_with(Reason::Degraded, outcome)).collect::<Vec<_>>());
        }
        let wanted = [[false; 3], [true, false, false], [true, true, false], [true; 3]];
        wanted.iter().all(|step| steps.contains(&step[..])).then_some(())
    });
    let args = ["produce", TOPIC, "--priority", "low"];
    pipe(cluster.command().args(args), "wanted again\n".repeat(30).as_bytes()).ok();
}

#[test]
fn a_full_queue_refuses_with_busy_until_it_has_drained() {
    let _exclusive = crate::exclusive();
    let cluster = cluster_with_config("degraded_after_ms = 60000");
    until("BUSY", || {
        runtime().block_on(async {
            let fixture = Fixture::of(&cluster).await;
            let mut publishers = Vec::new();
            for _ in 0..4 {
                publishers.push(fixture.publisher().await);
            }
            fixture.followers(Signal::STOP);
            // 40 MB exceeds the partition's queue of 32 MiB, of which low priority gets only a part.
            for publisher in &mut publishers {
                (0..10).for_each(|_| publisher.send(Priority::Low, 1_000_000));
            }
            let first =
                futures::future::select_all(publishers.iter_mut().map(|one| Box::pin(one.next_answer()))).await.0;
            fixture.followers(Signal::CONT);
            is_refused_with(Reason::Busy, &first).then_some(())
        })
    });
    pipe(cluster.command().args(["produce", TOPIC, "--priority", "low"]), "accepted again\n".repeat(30).as_bytes())
        .ok();
}

#[test]
fn principal_and_consumer_rate_limits_are_enforced() {
    let _exclusive = crate::exclusive();
    const RATE: usize = 200_000;
    const ROWS: usize = 800;
    let cluster =
        cluster_with_config(&format!("principal_bytes_per_second = {RATE}\nconsumer_bytes_per_second = {RATE}"));
    let outcomes = runtime().block_on(async {
        let mut publisher = Fixture::of(&cluster).await.publisher().await;
        (0..20).for_each(|_| publisher.send(Priority::Core, RATE));
        publisher.outcomes().await
    });
    assert!(
        outcomes[0].is_none() && outcomes.iter().any(|outcome| is_refused_with(Reason::Quota, outcome)),
        "{outcomes:?}"
    );

    // The SDK honours the retry delays. Only the last batch and the last answer can exceed the rate.
    quorate(&cluster, &["topic", "create", "paced"]).ok();
    let rows: String = (0..ROWS).map(|n| format!("{n:0999}\n")).collect();
    let began = Instant::now();
    pipe(cluster.command().args(["produce", "paced"]), rows.as_bytes()).ok();
    assert!(began.elapsed() > Duration::from_secs(2), "four seconds' worth in {:?}", began.elapsed());
    let leader = runtime().block_on(async {
        let view = ClusterView::new(&cluster.client().await.unwrap_or_else(|e| panic!("{e}")));
        cluster.ports().node(view.leader("paced", 0).await.unwrap_or_else(|e| panic!("{e}")))
    });
    let began = Instant::now();
    runtime().block_on(async {
        let mut log = connect(leader).await;
        let partition = Some(v1::Partition { topic: "paced".to_owned(), partition: 0, raft_group_id: 0 });
        let mut fetch = v1::FetchRequest { partition, max_bytes: 10_000, ..v1::FetchRequest::default() };
        while fetch.offset < ROWS as u64 {
            fetch.offset = log.fetch(fetch.clone()).await.unwrap_or_else(|e| panic!("{e}")).into_inner().next_offset;
        }
    });
    assert!(began.elapsed() > Duration::from_secs(2), "four seconds' worth in {:?}", began.elapsed());
    let count = ROWS.to_string();
    assert_eq!(quorate(&cluster, &["consume", "paced", "--from", "earliest", "--count", &count]).ok().text(), rows);
}

/// Stalled consumers request 600 MB, and then producers publish 600 MB at once.
#[test]
#[ignore = "long: saturates the machine"]
fn large_batches_and_stalled_consumers_stay_within_the_memory_budgets() {
    let _exclusive = crate::exclusive();
    let cluster = cluster_with_config("");
    runtime().block_on(async {
        let fixture = Fixture::of(&cluster).await;
        let partition = Some(v1::Partition { topic: TOPIC.to_owned(), partition: 0, raft_group_id: 0 });
        let records = vec![v1::Record { value: vec![b'x'; 1_000_000].into(), ..v1::Record::default() }; 3];
        let payload = Some(Payload::Records(v1::Records { records, ..v1::Records::default() }));
        let long = v1::PublishRequest { tag: 7, partition: partition.clone(), payload, ..Default::default() };
        let mut log = connect(fixture.leader).await;
        log.publish_once(long.clone()).await.unwrap_or_else(|e| panic!("{e}"));

        let fetch = v1::FetchRequest { partition, ..v1::FetchRequest::default() };
        let stuck = join_all((0..200).map(|_| async {
            let endpoint = Endpoint::from_shared(format!("http://{}", fixture.leader)).expect("an address");
            let channel = endpoint.initial_stream_window_size(1 << 16).connect().await.expect("it listens");
            let asks = [Kind::Start(fetch.clone()), Kind::CreditBytes(1 << 30)];
            let asks = stream::iter(asks.map(|kind| v1::SubscribeRequest { kind: Some(kind) }));
            LogClient::new(channel).subscribe(asks.chain(stream::pending())).await
        }))
        .await;
        // This fetch is queued after all the stuck ones.
        let read = log.fetch(fetch).await.unwrap_or_else(|e| panic!("{e}")).into_inner();
        assert_eq!(read.next_offset, 3);
        assert!(fixture.memory() < 300, "{} MiB with stuck consumers", fixture.memory());
        drop(stuck);

        let publishers = join_all((0..200).map(|_| fixture.publisher())).await;
        let outcomes = join_all(publishers.into_iter().map(|mut publisher| {
            publisher.requests.unbounded_send(long.clone()).expect("the stream is open");
            async move { (publisher.next_answer().await, publisher.reported) }
        }))
        .await;
        assert!(outcomes.iter().all(|(_, reported)| reported.contains_key(&7)), "each is answered by its tag");
        assert!(outcomes.iter().any(|(outcome, _)| outcome.is_none()), "{outcomes:?}");
        assert!(fixture.memory() < 512, "{} MiB with publishers", fixture.memory());
    });
}
