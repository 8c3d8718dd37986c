//! Calls every RPC of every service, on every listener, without credentials and without the right.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use futures::future::join_all;
use futures::{stream, StreamExt};
use prost::Message;
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_client::admin::{NodeRole, NodeStatus, TopicDescription, TopicOptions, TopicSpec};
use quorate_client::{Channel, Credentials, PartitionNo, Reason, Refusal, SecurityConfig, TlsConnector};
use quorate_proto::access::{AclRule, ResourcePattern, Right};
use quorate_proto::status::refusal;
use quorate_proto::v1::directory_client::DirectoryClient;
use quorate_proto::{internal, v1, DESCRIPTORS};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::{Code, Request, Status};

use super::fixture::{separate, shared, User};
use crate::common::{eventually, quorate, runtime};

/// The name of the topic, the group, the user and the role that the callers must not see.
const HIDDEN: &str = "hidden";
const TIMEOUT: Duration = Duration::from_secs(20);

const HEALTH: [&str; 2] = ["/grpc.health.v1.Health/Check", "/grpc.health.v1.Health/Watch"];
const REFLECTION: [&str; 2] = [
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
const OBSERVER_SERVICES: [&str; 5] = [".Directory/", ".Admin/", ".Groups/", ".Security/", ".Session/"];
const NODE_SERVICES: [&str; 3] = [".Log/", ".Offsets/", ".Replica/"];

/// The parts of `google.protobuf.FileDescriptorSet` that name the methods.
#[derive(Message)]
struct Files {
    #[prost(message, repeated, tag = "1")]
    files: Vec<File>,
}

#[derive(Message)]
struct File {
    #[prost(string, tag = "2")]
    package: String,
    #[prost(message, repeated, tag = "6")]
    services: Vec<Service>,
}

#[derive(Message)]
struct Service {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(message, repeated, tag = "2")]
    methods: Vec<Method>,
}

#[derive(Message)]
struct Method {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bool, tag = "5")]
    client_streaming: bool,
}

/// What a valid user without rights gets.
#[derive(Clone, Copy)]
enum Expect {
    Forbidden,
    /// A list. The function counts its items, of which there must be none.
    Empty(fn(Bytes) -> usize),
    /// An answer that concerns only the caller, or only the API itself.
    Answer,
}

struct Rpc {
    path: String,
    is_stream: bool,
    request: Bytes,
    expect: Expect,
}

/// Every RPC, with a valid request for resources that exist.
fn rpcs(topic: &TopicDescription, task: u64) -> Vec<Rpc> {
    let mut rpcs = Vec::new();
    for File { package, services } in Files::decode(DESCRIPTORS).expect("descriptors").files {
        for Service { name: service, methods } in services {
            for Method { name, client_streaming: is_stream } in methods {
                let (request, expect) = sample(&format!("{service}.{name}"), topic, task);
                rpcs.push(Rpc { path: format!("/{package}.{service}/{name}"), is_stream, request, expect });
            }
        }
    }
    // The request is `list_services`.
    let request = Bytes::from_static(b"\x3a\x00");
    let reflection =
        |path: &str| Rpc { path: path.into(), is_stream: true, request: request.clone(), expect: Expect::Answer };
    rpcs.extend(REFLECTION.map(reflection));
    rpcs
}

fn sample(method: &str, described: &TopicDescription, task: u64) -> (Bytes, Expect) {
    macro_rules! request {
        ($module:ident::$type:ident { $($field:ident $(: $value:expr)?),* }) => {{
            #[allow(clippy::needless_update)]
            let request = $module::$type { $($field $(: $value)?,)* ..Default::default() };
            Bytes::from(request.encode_to_vec())
        }};
    }
    macro_rules! forbidden {
        ($($request:tt)*) => { (request!($($request)*), Expect::Forbidden) };
    }
    macro_rules! empty {
        ($request:ident, $response:ident: $($list:ident),+) => {{
            let count: fn(Bytes) -> usize = |bytes| {
                let response = v1::$response::decode(bytes).expect("a response");
                [$(response.$list.len()),+].iter().sum()
            };
            (Bytes::from(v1::$request::default().encode_to_vec()), Expect::Empty(count))
        }};
    }
    let name = || HIDDEN.to_owned();
    let (topic, group, user, role, node) = (name(), name(), name(), name(), "1".to_owned());
    let partition =
        Some(v1::Partition { topic: name(), partition: 0, raft_group_id: described.partitions[0].raft_group_id });
    let (id, password) = (Bytes::from_static(b"0123456789abcdef"), "a long password".to_owned());
    let record = v1::Record { value: id.clone(), ..Default::default() };
    let payload =
        Some(v1::publish_request::Payload::Records(v1::Records { records: vec![record], ..Default::default() }));
    let rules = vec![(&rule(HIDDEN, Right::Consume, ResourcePattern::topic(HIDDEN).expect("valid"))).into()];
    match method {
        "Log.Publish" | "Log.PublishOnce" => forbidden!(v1::PublishRequest { partition, payload }),
        "Log.Fetch" => forbidden!(v1::FetchRequest { partition }),
        "Log.Subscribe" => {
            let start = v1::subscribe_request::Kind::Start(v1::FetchRequest { partition, ..Default::default() });
            forbidden!(v1::SubscribeRequest { kind: Some(start) })
        }
        "Log.ListOffsets" => {
            forbidden!(v1::ListOffsetsRequest { partition, at: Some(v1::list_offsets_request::At::Latest(true)) })
        }
        "Log.Outcome" => forbidden!(v1::OutcomeRequest { partition, idempotency_key: id }),
        "Log.Resolve" => forbidden!(v1::ResolveRequest { partition, idempotency_key: id }),
        "Log.DescribeProducer" => forbidden!(v1::DescribeProducerRequest { partition, producer_id: id }),
        "Replica.Verify" => forbidden!(v1::VerifyRequest { partition }),
        "Replica.DescribeConfig" | "Directory.DescribeConfig" => forbidden!(v1::DescribeConfigRequest {}),
        "Replica.Metrics" => forbidden!(v1::MetricsRequest {}),
        "Offsets.Claim" => {
            let grant = Some(v1::Grant { epoch: 99, ..Default::default() });
            forbidden!(v1::ClaimRequest { partition, group, grant, member: name() })
        }
        "Offsets.Commit" => forbidden!(v1::CommitRequest { partition, group, epoch: 99, sequence: 1 }),
        "Offsets.DescribeOffsets" => forbidden!(v1::DescribeOffsetsRequest { partition, group }),
        "Offsets.Discard" => forbidden!(v1::DiscardRequest { partition, group }),
        "Offsets.Requeue" => forbidden!(v1::RequeueRequest { partition, group }),
        "Offsets.Trace" => forbidden!(v1::TraceRequest { partition }),

        "Directory.WatchRoutes" => {
            let (_, expect) = empty!(WatchRoutesRequest, Routes: topics, nodes);
            (request!(v1::WatchRoutesRequest { protocol_version: 1 }), expect)
        }
        "Directory.ListTopics" => empty!(ListTopicsRequest, ListTopicsResponse: topics),
        "Directory.ListFailovers" => empty!(ListFailoversRequest, ListFailoversResponse: failovers),
        "Directory.ListTasks" => empty!(ListTasksRequest, ListTasksResponse: tasks),
        "Directory.DescribeTopic" => forbidden!(v1::DescribeTopicRequest { topic }),
        "Directory.DescribePartition" => forbidden!(v1::DescribePartitionRequest { topic }),
        "Directory.DescribeTask" => forbidden!(v1::DescribeTaskRequest { task }),
        "Directory.Explain" => forbidden!(v1::ExplainRequest { topic }),
        "Directory.ListNodes" => forbidden!(v1::ListNodesRequest {}),
        "Directory.ListAudit" => forbidden!(v1::ListAuditRequest {}),

        "Admin.CreateTopic" => forbidden!(v1::CreateTopicRequest { topic: format!("dlq/{HIDDEN}"), partitions: 1 }),
        "Admin.AlterTopic" => {
            forbidden!(v1::AlterTopicRequest { topic, settings: Some(described.settings.retention.into()) })
        }
        "Admin.PlanTopicChange" => forbidden!(v1::AlterTopicRequest { topic }),
        "Admin.PurgeTopic" => forbidden!(v1::PurgeTopicRequest { topic }),
        "Admin.DeleteTopic" => forbidden!(v1::DeleteTopicRequest { topic }),
        "Admin.RestoreTopic" => forbidden!(v1::RestoreTopicRequest { topic }),
        "Admin.Handoff" => forbidden!(v1::HandoffRequest { topic, to_node: node }),
        "Admin.DrainNode" => forbidden!(v1::DrainNodeRequest { node }),
        "Admin.UnpinLeader" => forbidden!(v1::UnpinLeaderRequest { topic }),
        "Admin.ReplaceReplica" => {
            forbidden!(v1::ReplaceReplicaRequest { topic, from_node: node.clone(), to_node: node })
        }
        "Admin.Rebalance" => forbidden!(v1::RebalanceRequest {}),
        "Admin.RemoveNodes" => forbidden!(v1::RemoveNodesRequest { nodes: vec![node] }),
        "Admin.SetConfig" => forbidden!(v1::SetConfigRequest { key: "log_filter".to_owned() }),
        "Admin.CancelTask" => forbidden!(v1::CancelTaskRequest { task }),
        "Admin.BreakGlass" => forbidden!(v1::BreakGlassRequest { topic, node }),
        "Admin.RebuildDirectory" => forbidden!(v1::RebuildDirectoryRequest {}),
        "Admin.Finalize" => forbidden!(v1::FinalizeRequest {}),
        "Admin.AcceptTime" => forbidden!(v1::AcceptTimeRequest {}),

        "Groups.Join" => {
            let identity = v1::MemberIdentity { group, topic, member_id: id, name: name(), ..Default::default() };
            forbidden!(v1::MemberHeartbeat { identity: Some(identity) })
        }
        "Groups.ListGroups" => empty!(ListGroupsRequest, ListGroupsResponse: groups),
        "Groups.DescribeGroup" => forbidden!(v1::DescribeGroupRequest { group }),
        "Groups.DeleteGroup" => forbidden!(v1::DeleteGroupRequest { group }),
        "Groups.ResetGroup" => {
            let topic_id = Bytes::copy_from_slice(&described.id.to_bytes());
            let partitions = vec![v1::PartitionReset::default()];
            forbidden!(v1::ResetGroupRequest { group, topic, topic_id, partitions })
        }

        "Security.WhoAmI" => (Bytes::new(), Expect::Answer),
        "Security.ListAcls" => empty!(ListAclsRequest, ListAclsResponse: rules),
        "Security.ListRoles" => empty!(ListRolesRequest, ListRolesResponse: roles),
        "Security.CreateUser" => forbidden!(v1::CreateUserRequest { user: "new".into(), password }),
        "Security.SetPassword" => forbidden!(v1::SetPasswordRequest { user, password }),
        "Security.DeleteUser" => forbidden!(v1::DeleteUserRequest { user }),
        "Security.ListUsers" => forbidden!(v1::ListUsersRequest {}),
        "Security.Grant" => forbidden!(v1::GrantRequest { rules }),
        "Security.Revoke" => forbidden!(v1::RevokeRequest { rules }),
        "Security.CheckAccess" => {
            let resource = Some(v1::Resource { kind: v1::ResourceKind::Topic.into(), name: topic });
            forbidden!(v1::CheckAccessRequest { principal: user, right: v1::Right::Consume.into(), resource })
        }
        "Security.AddToRole" | "Security.RemoveFromRole" => {
            forbidden!(v1::RoleMembersRequest { role, principals: vec![user] })
        }

        "Session.RecordCall" => forbidden!(internal::RecordCallRequest { node: 1 }),
        "Session.Open" => forbidden!(internal::SessionUp {}),
        "Session.ExitNotice" | "Session.Supervise" => {
            forbidden!(internal::ExitNoticeRequest { node: 1, keep_alive: true })
        }
        "Peer.Control" | "Peer.Bulk" => forbidden!(internal::Frame {}),
        "Peer.Snapshot" | "Peer.SnapshotStaged" => forbidden!(internal::SnapshotChunk {}),
        _ => panic!("{method} has no sample request; add one, and make sure that the RPC checks a right"),
    }
}

fn rule(subject: &str, right: Right, resource: ResourcePattern) -> AclRule {
    AclRule::new(subject.parse().expect("a subject"), right, resource).expect("a rule")
}

/// Passes encoded messages through.
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put(message);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// Sends one message and returns the first response. An error within a response is returned as a status.
async fn call(channel: &Channel, path: &str, request: &Bytes, is_stream: bool) -> Result<Bytes, Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    let requests = stream::iter([request.clone()]).chain(stream::pending().take(usize::from(is_stream)));
    let first = async {
        grpc.ready().await.map_err(|_| Status::unavailable("not connected"))?;
        let responses = grpc.streaming(Request::new(requests), path.parse().expect("a path"), Raw).await?;
        Ok::<_, Status>(responses.into_inner().message().await?.unwrap_or_default())
    };
    let response = tokio::time::timeout(TIMEOUT, first).await.unwrap_or_else(|_| panic!("{path} hangs"))?;
    let error = match path.rsplit('/').next() {
        Some("Publish" | "PublishOnce") => match v1::PublishResponse::decode(response.clone()).map(|r| r.result) {
            Ok(Some(v1::publish_response::Result::Error(error))) => Some(error),
            _ => None,
        },
        Some("Subscribe") => match v1::SubscribeResponse::decode(response.clone()).map(|r| r.kind) {
            Ok(Some(v1::subscribe_response::Kind::Error(error))) => Some(error),
            _ => None,
        },
        _ => None,
    };
    error.map_or(Ok(response), |error| Err(quorate_proto::status::status(Refusal::from(error))))
}

/// The callers. Only the last two are users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Caller {
    WithoutCredentials,
    WithObserverCertificate,
    WithoutRights,
    /// It has every right on other topics and groups.
    Neighbour,
}

fn security(cluster: &Cluster, caller: Caller) -> SecurityConfig {
    let (ca, folder) = (cluster.files().ca().join("ca.pem"), cluster.files().certificates("observer-1"));
    let (cert, key) = (folder.join("cert.pem"), folder.join("key.pem"));
    let tls =
        |identity| SecurityConfig::new(TlsConnector::from_files(&ca, identity).expect("files"), Credentials::none());
    match caller {
        Caller::WithoutCredentials => tls(None),
        Caller::WithObserverCertificate => tls(Some((cert.as_path(), key.as_path()))),
        Caller::WithoutRights => User::new(cluster, "nobody").security(),
        Caller::Neighbour => User::new(cluster, "neighbour").security(),
    }
}

/// Whether a client listener has given the caller no more than it may have.
fn is_safe(rpc: &Rpc, is_served: bool, caller: Caller, result: &Result<Bytes, Status>) -> bool {
    let reason = result.as_ref().err().and_then(refusal).map(|refusal| refusal.reason);
    match (caller, rpc.expect, result) {
        (Caller::WithoutCredentials, ..) => reason == Some(Reason::Unauthenticated),
        (Caller::WithObserverCertificate, ..) => reason == Some(Reason::Forbidden),
        (.., Err(status)) if !is_served => status.code() == Code::Unimplemented,
        (_, Expect::Forbidden, _) => reason == Some(Reason::Forbidden),
        (Caller::WithoutRights, Expect::Empty(count), Ok(response)) => count(response.clone()) == 0,
        (.., Ok(response)) => !mentions_hidden(response),
        (.., Err(_)) => false,
    }
}

fn mentions_hidden(response: &[u8]) -> bool {
    response.windows(HIDDEN.len()).any(|window| window == HIDDEN.as_bytes())
}

/// Creates a topic with a record, a failover and a task; a group; and a user with a role and a rule.
async fn populate(cluster: &Cluster) -> (TopicDescription, u64) {
    let client = cluster.client().await.expect("connects");
    let (admin, view) = (client.admin(), ClusterView::new(&client));
    let topic = admin.create_topic(TopicSpec::new(HIDDEN)).await.expect("creates");
    admin.create_user(HIDDEN, "a long password").await.expect("creates");
    admin.add_to_role(HIDDEN, &[HIDDEN]).await.expect("adds");
    let [topics, groups] = [ResourcePattern::topic("own*"), ResourcePattern::group("own*")].map(|p| p.expect("valid"));
    let mut rules = vec![rule(HIDDEN, Right::Consume, ResourcePattern::topic(HIDDEN).expect("valid"))];
    rules.extend([Right::Publish, Right::Consume, Right::Manage].map(|right| rule("neighbour", right, topics.clone())));
    rules.extend([Right::Consume, Right::Manage].map(|right| rule("neighbour", right, groups.clone())));
    admin.grant(&rules).await.expect("grants");
    let leader = view.wait_healthy(HIDDEN, 0).await.expect("healthy").leader_id();
    // The neighbour's group uses the hidden topic too.
    for group in [HIDDEN, "own"] {
        let reset = ["group", "reset", group, "--topic", HIDDEN, "--to", "earliest", "--output", "json"];
        let plan = quorate(cluster, &reset).ok().json()["plan"].as_str().expect("a token").to_owned();
        quorate(cluster, &[&reset[..], &["--plan", &plan]].concat()).ok();
    }
    let (next, other) = ((leader % 3 + 1).to_string(), ((leader + 1) % 3 + 1).to_string());
    eventually("a handoff", async || admin.handoff(HIDDEN, PartitionNo(0), &next).await.ok()).await;
    eventually("its record", async || admin.unstable().list_failovers(1).await.ok()?.failovers.pop()).await;
    let task =
        eventually("a task", async || admin.replace_replica(HIDDEN, PartitionNo(0), &other, &other).await.ok()).await;
    (topic, task.id.get())
}

#[test]
fn no_rpc_answers_without_credentials_or_without_the_right() {
    let cluster = separate();
    runtime().block_on(async {
        let (topic, task) = populate(&cluster).await;
        let (rpcs, ports, client) = (rpcs(&topic, task), cluster.ports(), cluster.client().await.expect("connects"));
        let nodes = client.admin().list_nodes().await.expect("lists").nodes;
        let observer = nodes
            .iter()
            .find(|node| node.role == NodeRole::Observer && node.state == NodeStatus::Leader)
            .expect("a leader");
        let node = ports.node(ClusterView::new(&client).leader(HIDDEN, 0).await.expect("a leader")).to_string();
        let listeners = [(&observer.address, &OBSERVER_SERVICES[..]), (&node, &NODE_SERVICES[..])];

        // An empty list proves something only if the admin's has the hidden name.
        let admin = client.security().channel(&observer.address).expect("an address");
        for rpc in rpcs.iter().filter(|rpc| matches!(rpc.expect, Expect::Empty(_))) {
            assert!(
                mentions_hidden(&call(&admin, &rpc.path, &rpc.request, false).await.expect("lists")),
                "{}",
                rpc.path
            );
        }

        let mut failures = BTreeSet::new();
        for caller in
            [Caller::WithoutCredentials, Caller::WithObserverCertificate, Caller::WithoutRights, Caller::Neighbour]
        {
            let security = security(&cluster, caller);
            for (address, services) in listeners {
                let channel = security.channel(address).expect("an address");
                for path in HEALTH {
                    call(&channel, path, &Bytes::new(), false).await.expect("health checks are public");
                }
                for rpc in &rpcs {
                    let is_served = services.iter().chain(&["Reflection/"]).any(|service| rpc.path.contains(service));
                    let result = call(&channel, &rpc.path, &rpc.request, rpc.is_stream).await;
                    if !is_safe(rpc, is_served, caller, &result) {
                        failures.insert(format!("{} at {address}, {caller:?}: {result:?}", rpc.path));
                    }
                }
            }
            // An observer's certificate is valid at its peers. For all others, no handler may be reached.
            let own_role = usize::from(caller == Caller::WithObserverCertificate);
            for address in [ports.observer_peer(2), ports.node_peer(1)].into_iter().skip(own_role) {
                std::net::TcpStream::connect(address).expect("the peer listener is open");
                let channel = security.channel(&address.to_string()).expect("an address");
                let results =
                    join_all(rpcs.iter().map(|rpc| call(&channel, &rpc.path, &rpc.request, rpc.is_stream))).await;
                for (rpc, result) in rpcs.iter().zip(results) {
                    // A status that the server has sent has no source.
                    if !result.as_ref().is_err_and(|status| std::error::Error::source(status).is_some()) {
                        failures.insert(format!("{} at peer listener {address}, {caller:?}: {result:?}", rpc.path));
                    }
                }
            }
        }
        assert!(failures.is_empty(), "{failures:#?}");

        // The neighbour sees its group, but not the group's foreign topic, nor foreign partitions in `why`.
        let neighbour = User::new(&cluster, "neighbour").client().await.admin();
        let groups = neighbour.list_groups().await.expect("lists");
        assert_eq!(groups.iter().map(|g| (g.name.as_str(), g.topics.len())).collect::<Vec<_>>(), [("own", 0)]);
        assert!(neighbour.describe_group("own").await.expect("describes").partitions.is_empty());
        assert_eq!(neighbour.explain_cluster().await.expect("explains").partitions, 0);
        let [real, unknown] = [HIDDEN, "absent"].map(|name| neighbour.describe_topic(name));
        let [real, unknown] = [real.await, unknown.await].map(|result| result.expect_err("refused").to_string());
        assert_eq!(real.replace(HIDDEN, "absent"), unknown, "a refusal does not reveal whether the topic exists");
    });
}

#[test]
fn open_routes_follow_the_rights_and_a_consumer_creates_only_a_plain_dead_letter_topic() {
    let cluster = shared();
    let user = User::new(cluster, "watcher");
    runtime().block_on(async {
        let admin = cluster.client().await.expect("connects").admin();
        admin.create_topic(TopicSpec::new("watched")).await.expect("creates");
        let channel = user.security().channel(&cluster.observers()[0]).expect("an address");
        let request = v1::WatchRoutesRequest { protocol_version: 1, ..Default::default() };
        let mut routes = DirectoryClient::new(channel).watch_routes(request).await.expect("watches").into_inner();
        let mut expect_table = async |expected: &[&str]| loop {
            let message = tokio::time::timeout(TIMEOUT, routes.message()).await.expect("in time");
            let message = message.expect("no error").expect("open");
            let names: Vec<&str> = message.topics.iter().map(|topic| topic.name.as_str()).collect();
            assert!(names.iter().all(|name| *name == "default/watched"), "{names:?}");
            if message.full && names == expected {
                break;
            }
        };
        expect_table(&[]).await;
        let describe = [rule("watcher", Right::Describe, ResourcePattern::topic("watched").expect("valid"))];
        admin.grant(&describe).await.expect("grants");
        expect_table(&["default/watched"]).await;
        admin.revoke(&describe).await.expect("revokes");
        expect_table(&[]).await;

        admin
            .grant(&[rule("watcher", Right::Consume, ResourcePattern::group("watchers").expect("valid"))])
            .await
            .expect("grants");
        let own = user.client().await.admin();
        let large = TopicSpec::new("dlq/watchers").options(TopicOptions::new().keys_min(2_000_000));
        assert_eq!(
            own.create_topic(TopicSpec::new("dlq/watchers").partitions(2)).await.expect_err("too wide").reason,
            Reason::Forbidden
        );
        let refused = own.create_topic(large).await.expect_err("too large");
        assert_eq!(refused.reason, Reason::Forbidden);
        let refused = own.create_topic(TopicSpec::new("dlq/watchers")).await.expect_err("no such group");
        assert_eq!(refused.reason, Reason::UnknownGroup);
        let consume = ["consume", "watched", "--group", "watchers", "--until", "end"];
        quorate(cluster, &consume).ok();
        own.create_topic(TopicSpec::new("dlq/watchers")).await.expect("creates");
    });
}

#[test]
fn an_operation_id_is_reused_only_for_the_same_password() {
    let cluster = shared();
    let user = User::new(cluster, "repeater");
    runtime().block_on(async {
        let admin = cluster.client().await.expect("connects").admin();
        let rule = AclRule::new("repeater".parse().expect("valid"), Right::Admin, ResourcePattern::cluster());
        let rules = [rule.expect("valid")];
        admin.grant(&rules).await.expect("grants");
        let create = async |password: &str| {
            let request = v1::CreateUserRequest {
                user: "repeated".to_owned(),
                password: password.to_owned(),
                operation_id: vec![7; 16].into(),
            };
            eventually("the observer leader answers", async || {
                for address in cluster.observers() {
                    let channel = user.security().channel(&address).expect("an address");
                    let answer = v1::security_client::SecurityClient::new(channel).create_user(request.clone()).await;
                    let answer = answer.map(drop).map_err(|status| refusal(&status).map(|refusal| refusal.reason));
                    if matches!(answer, Ok(()) | Err(Some(Reason::InvalidArgument))) {
                        return Some(answer);
                    }
                }
                None
            })
            .await
        };
        assert_eq!([create("the first secret").await, create("the first secret").await], [Ok(()); 2]);
        assert_eq!(create("another secret").await, Err(Some(Reason::InvalidArgument)));
        admin.revoke(&rules).await.expect("revokes");
    });
}
