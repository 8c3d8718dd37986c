//! Runs three observers in one process, with real logs, and tests their gRPC services.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::time::Duration;

use quorate_observer::config::Member;
use quorate_observer::{ExitAction, ObserverConfig, ObserverError};
use quorate_proto::control::{ExitNotice, Heartbeat, Hello, LockProof, ReplicaReport, SessionDown, SessionUp};
use quorate_proto::convert::exit_notice_to_wire;
use quorate_proto::ids::{ClusterId, DiskId, Incarnation, LogIndex, NodeId, Term};
use quorate_proto::internal;
use quorate_proto::internal::session_client::SessionClient;
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::status::refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1::admin_client::AdminClient;
use quorate_proto::v1::directory_client::DirectoryClient;
use quorate_proto::v1::groups_client::GroupsClient;
use quorate_proto::v1::join_response::Kind;
use quorate_proto::v1::{self, CreateTopicRequest, ListNodesRequest, WatchRoutesRequest};
use quorate_testing::eventually;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::Streaming;

const CLUSTER: ClusterId = ClusterId(0xc1);
const SECRET: &str = "held by the supervisor";

fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.local_addr().expect("bound").port()
}

fn configs(dir: &Path) -> Vec<ObserverConfig> {
    let members: Vec<Member> = (1..=3)
        .map(|id| Member {
            id,
            name: format!("observer-{id}"),
            address: format!("127.0.0.1:{}", free_port()),
            peer_address: format!("127.0.0.1:{}", free_port()),
        })
        .collect();
    let config = |member: &Member| ObserverConfig {
        cluster_id: CLUSTER.to_string(),
        node_id: member.id,
        name: member.name.clone(),
        data_dir: dir.join(&member.name),
        listen: member.address.parse().expect("an address"),
        peer_listen: member.peer_address.parse().expect("an address"),
        observers: members.clone(),
        log_filter: "warn".to_owned(),
        ..ObserverConfig::default()
    };
    members.iter().map(config).collect()
}

fn channel(address: SocketAddr) -> Channel {
    Channel::from_shared(format!("http://{address}")).expect("an address").connect_lazy()
}

fn hello(node: u64) -> Hello {
    Hello {
        cluster: CLUSTER,
        node: NodeId(node),
        name: format!("node-{node}"),
        incarnation: Incarnation(1),
        disk: DiskId(u128::from(node)),
        address: format!("127.0.0.1:{node}"),
        peer_address: format!("127.0.0.1:{node}"),
        kafka_address: String::new(),
        fault_domain: format!("rack-{node}"),
        lock: LockProof { boot_id: "b".to_owned(), dev: 1, ino: node },
        supervisor_hash: blake3::hash(SECRET.as_bytes()).to_hex().to_string(),
        version: "0.1.0".to_owned(),
        pid: 4,
        fresh: false,
        cached_directory_version: quorate_proto::ids::DirectoryVersion::ZERO,
        cached_directory_created_at: quorate_proto::time::LogTime::ZERO,
        feature_level: quorate_proto::entry::FEATURE_LEVEL,
    }
}

struct Session {
    up: mpsc::Sender<internal::SessionUp>,
    down: Streaming<internal::SessionDown>,
}

impl Session {
    async fn open(address: SocketAddr, hello: Hello) -> Self {
        let (up, out) = mpsc::channel(16);
        up.send(SessionUp::Hello(hello).into()).await.expect("the queue has capacity");
        let down = SessionClient::new(channel(address)).open(ReceiverStream::new(out)).await.expect("opens");
        Self { up, down: down.into_inner() }
    }

    async fn next(&mut self) -> Option<SessionDown> {
        let message = self.down.message().await.ok()??;
        Some(SessionDown::try_from(message).expect("a valid message"))
    }
}

async fn leader(configs: &[ObserverConfig]) -> SocketAddr {
    eventually("a leader", async || {
        for config in configs {
            let answer = DirectoryClient::new(channel(config.listen)).list_nodes(ListNodesRequest {}).await;
            if answer.is_ok_and(|nodes| nodes.get_ref().authoritative) {
                return Some(config.listen);
            }
        }
        None
    })
    .await
}

async fn create(address: SocketAddr, partitions: u32) -> Result<v1::TopicDescription, Refusal> {
    let request = CreateTopicRequest {
        recovery: None,
        topic: "orders".to_owned(),
        partitions,
        operation_id: vec![7; 16].into(),
        ..Default::default()
    };
    let answer = AdminClient::new(channel(address)).create_topic(request).await;
    answer.map(tonic::Response::into_inner).map_err(|status| refusal(&status).expect("a structured refusal"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn observers_register_nodes_create_topics_push_routes_and_accept_exit_notices() {
    let dir = tempfile::tempdir().expect("a directory");
    let configs = configs(dir.path());
    for config in configs.clone() {
        // The observers run until the test process exits.
        std::thread::spawn(move || run_observer(config));
    }
    let leader = leader(&configs).await;
    let follower = configs.iter().map(|c| c.listen).find(|l| *l != leader).expect("three");

    let none = create(leader, 1).await.expect_err("no data nodes yet");
    assert_eq!(none.reason, Reason::Degraded);
    let mut sessions = Vec::new();
    for node in 1..=3 {
        for config in &configs {
            sessions.push((node, config.listen, Session::open(config.listen, hello(node)).await));
        }
    }
    let made = eventually("the topic", async || create(leader, 2).await.ok()).await;
    assert_eq!((made.name.as_str(), made.partitions), ("default/orders", 2));
    assert_eq!(create(leader, 2).await.expect("repeated").topic_id, made.topic_id);
    let elsewhere = create(follower, 2).await.expect_err("not the leader");
    assert_eq!(elsewhere.reason, Reason::NotLeader);
    assert!(elsewhere.action.contains(&leader.to_string()), "{elsewhere}");

    watches(follower).await;
    assigned_and_permitted(&mut sessions, leader).await;
    groups(leader, follower).await;
    exits(leader, follower).await;
}

async fn watches(address: SocketAddr) {
    let request = |cluster: ClusterId| WatchRoutesRequest {
        protocol_version: 1,
        cluster_id: cluster.to_string(),
        ..WatchRoutesRequest::default()
    };
    let mut client = DirectoryClient::new(channel(address));
    let refused = client.watch_routes(request(ClusterId(9))).await.expect_err("another cluster");
    assert_eq!(refusal(&refused).expect("a structured refusal").reason, Reason::ClusterMismatch);
    let mut routes = client.watch_routes(request(CLUSTER)).await.expect("watches").into_inner();
    let first = routes.message().await.expect("open").expect("the whole table");
    assert!(first.full && !first.observer_leader_address.is_empty());
    let slots: u32 = first.topics[0].slots.iter().map(|run| run.count).sum();
    assert_eq!((first.nodes.len(), first.topics.len(), slots), (3, 1, 4_096));
}

/// Nodes get their assignments. Once a majority reports, the observer leader permits the preferred leader.
async fn assigned_and_permitted(sessions: &mut [(u64, SocketAddr, Session)], leader: SocketAddr) {
    for (_, address, session) in sessions.iter_mut() {
        let replicas = loop {
            match session.next().await.expect("open") {
                SessionDown::Assignments(all) if !all.replicas.is_empty() => break all.replicas,
                _ => {}
            }
        };
        assert_eq!(replicas.len(), 2);
        let report = |one: &quorate_proto::control::Assignment| ReplicaReport {
            group: one.group,
            replica: one.replica,
            term: Term(1),
            last_term: Term(1),
            last_index: LogIndex(5),
            ..ReplicaReport::default()
        };
        let heartbeat = Heartbeat {
            seq: 1,
            sent: BootTime(7),
            disk_ok: true,
            reports: replicas.iter().map(report).collect(),
            ..Heartbeat::default()
        };
        session.up.send(SessionUp::Heartbeat(heartbeat).into()).await.expect("the queue has capacity");
        let _ = address;
    }
    let (_, _, session) = sessions.iter_mut().find(|(_, address, _)| *address == leader).expect("a session");
    let permits = loop {
        match session.next().await.expect("open") {
            SessionDown::Permits(permits) => break permits,
            SessionDown::HeartbeatAck { seq, sent, cluster_time, .. } => {
                assert_eq!((seq, sent), (1, BootTime(7)));
                assert!(cluster_time.0 > 1_000_000_000_000_000, "microseconds since 1970: {cluster_time}");
            }
            _ => {}
        }
    };
    assert!(permits.iter().all(|p| p.predecessors_ended && p.evidence.is_empty()));
}

/// A member of the group `g`, which sends heartbeats until it is dropped.
struct GroupMember {
    responses: Streaming<v1::JoinResponse>,
    _alive: tokio::task::JoinSet<()>,
}

impl GroupMember {
    async fn join(address: SocketAddr, id: u8) -> Self {
        let identity = v1::MemberIdentity {
            group: "g".to_owned(),
            topic: "orders".to_owned(),
            member_id: vec![id; 16].into(),
            name: format!("m{id}"),
            ..Default::default()
        };
        let heartbeat = v1::MemberHeartbeat { identity: Some(identity), ..Default::default() };
        let ((up, out), mut alive) = (mpsc::channel(1), tokio::task::JoinSet::new());
        alive.spawn(async move {
            while up.send(heartbeat.clone()).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        let responses = GroupsClient::new(channel(address)).join(ReceiverStream::new(out)).await.expect("opens");
        Self { responses: responses.into_inner(), _alive: alive }
    }

    async fn next(&mut self) -> Kind {
        self.responses.message().await.expect("open").and_then(|response| response.kind).expect("a response")
    }
}

/// Forwards one connection to `to`. Sending `true` freezes it, as SIGSTOP would. `false` closes it, as SIGKILL would.
async fn proxy(to: SocketAddr) -> (SocketAddr, tokio::sync::oneshot::Sender<bool>) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, (control, fault)) = (listener.local_addr().expect("bound"), tokio::sync::oneshot::channel());
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.expect("accepts");
        let mut server = tokio::net::TcpStream::connect(to).await.expect("connects");
        let freeze = tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut client, &mut server) => false,
            freeze = fault => freeze == Ok(true),
        };
        if freeze {
            std::future::pending::<()>().await;
        }
    });
    (address, control)
}

/// Joins a member, breaks its connection, and returns the longest silence that the leader reported before it removed
/// the member.
async fn silence_before_removal(leader: SocketAddr, id: u8, freeze: bool) -> Duration {
    let (address, control) = proxy(leader).await;
    let mut member = GroupMember::join(address, id).await;
    assert!(matches!(member.next().await, Kind::Assignment(all) if all.grants.len() == 2));
    control.send(freeze).expect("the proxy runs");
    let (client, longest) = (GroupsClient::new(channel(leader)), std::cell::Cell::new(0));
    eventually("the removal", async || {
        let group = client.clone().describe_group(v1::DescribeGroupRequest { group: "g".to_owned() }).await;
        let members = group.expect("the group exists").into_inner().members;
        longest.set(members.iter().map(|member| member.silent_ms).fold(longest.get(), u64::max));
        members.is_empty().then_some(())
    })
    .await;
    Duration::from_millis(longest.get())
}

async fn groups(leader: SocketAddr, follower: SocketAddr) {
    let mut misdirected = GroupMember::join(follower, 1).await;
    assert!(matches!(misdirected.next().await, Kind::Error(error) if error.reason() == Reason::NotLeader));
    assert!(misdirected.responses.message().await.expect("a regular end").is_none());
    // The keep-alive fails after 1.5 s, and the session times out after 3 s.
    let between = Duration::from_secs(2);
    assert!(silence_before_removal(leader, 2, false).await < between);
    assert!(silence_before_removal(leader, 3, true).await > between);

    let mut client = GroupsClient::new(channel(leader));
    let group = client.describe_group(v1::DescribeGroupRequest { group: "g".to_owned() }).await.expect("exists");
    let reset = |partition| v1::PartitionReset { partition, after: Some(0), high_watermark: 9, ..Default::default() };
    let mut request = v1::ResetGroupRequest {
        group: "g".to_owned(),
        topic: "orders".to_owned(),
        topic_id: group.get_ref().topics[0].topic_id.clone(),
        partitions: vec![reset(0), reset(1)],
        ..Default::default()
    };
    request.plan = client.reset_group(request.clone()).await.expect("a preview").into_inner().plan;
    let done = client.reset_group(request.clone()).await.expect("executed").into_inner();
    assert_eq!((done.executed, done.partitions), (true, request.partitions));
    client.delete_group(v1::DeleteGroupRequest { group: "g".to_owned(), ..Default::default() }).await.expect("deleted");
    assert_eq!(client.list_groups(v1::ListGroupsRequest {}).await.expect("listed").into_inner().groups, []);
}

async fn exits(leader: SocketAddr, follower: SocketAddr) {
    let notice = |secret: &str| {
        let secret = secret.to_owned();
        exit_notice_to_wire(CLUSTER, ExitNotice { node: NodeId(3), incarnation: Incarnation(1), secret, status: -9 })
    };
    let mut client = SessionClient::new(channel(leader));
    let forged = client.exit_notice(notice("guessed")).await.expect("answers").into_inner();
    assert!(!forged.logged && forged.error.starts_with("FORBIDDEN"), "{forged:?}");
    let logged = client.exit_notice(notice(SECRET)).await.expect("answers").into_inner();
    assert!(logged.logged && logged.incarnation == 1, "{logged:?}");
    // The follower soon applies the death, and then acknowledges a repeated notice.
    eventually("the death everywhere", async || {
        let mut client = SessionClient::new(channel(follower));
        client.exit_notice(notice(SECRET)).await.ok().filter(|answer| answer.get_ref().logged)
    })
    .await;
    let nodes = DirectoryClient::new(channel(leader)).list_nodes(ListNodesRequest {}).await.expect("answers");
    let health: Vec<_> = nodes.get_ref().nodes.iter().map(|n| (n.role().as_str(), n.id, n.health().as_str())).collect();
    assert!(health.contains(&("server", 3, "dead")), "{health:?}");
    assert_eq!(health.iter().filter(|(role, ..)| *role == "observer").count(), 3);
}

#[test]
fn a_failed_start_reports_its_reason_in_one_line() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = configs(dir.path()).remove(0);
    let held = TcpListener::bind(config.listen).expect("a port");
    let text = run_observer(config.clone()).expect_err("port in use").to_string();
    assert!(text.contains(&format!("port {} is in use", config.listen.port())) && !text.contains('\n'), "{text}");
    drop(held);
    std::fs::create_dir_all(&config.data_dir).expect("makes it");
    std::fs::write(config.data_dir.join("letter.txt"), "mine").expect("writes");
    let text = run_observer(config.clone()).expect_err("foreign").to_string();
    assert!(text.contains("not a Quorate data directory") && !text.contains('\n'), "{text}");
    let mut unknown = config;
    unknown.node_id = 8;
    assert!(run_observer(unknown).expect_err("no member").to_string().contains("node_id 8"));
}

fn run_observer(value: ObserverConfig) -> Result<ExitAction, ObserverError> {
    quorate_observer::run_observer(quorate_host::config::LoadedConfig { value, settings: Vec::new() }, |_| Ok(()))
}
