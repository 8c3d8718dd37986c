//! Certificates on real processes: who may speak as a node, rotation, and connections that never authenticate.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use quorate_chaos::cluster::{Cluster, ClusterView};
use quorate_chaos::measure::metrics::scrape_secure;
use quorate_client::{Client, Credentials, Record, SecurityConfig};
use quorate_proto::convert::PROTOCOL_VERSION;
use quorate_proto::ids::{ClusterId, DiskId, NodeId, RaftGroupId};
use quorate_proto::internal::peer_client::PeerClient;
use quorate_proto::internal::session_client::SessionClient;
use quorate_proto::internal::{session_up, Envelope, ExitNoticeRequest, Frame, Hello, PeerHello, SessionUp};
use quorate_tls::issue::{write_public, Authority};
use quorate_tls::{CertificateInfo, ClientStream, Connector, HandshakeError, Identity, Listener, NodeTls, TlsFiles};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tonic::{Code, Status};

use crate::common::{cluster, eventually, quorate_offline, runtime};

const DAY: Duration = Duration::from_secs(86_400);
const WAIT: Duration = Duration::from_secs(120);
/// Above the incarnation of every real process.
const INCARNATION: u64 = 99;

/// A cluster whose certificates the test manages: `tls/<name>.pem`, `tls/<name>.key` and one `tls/ca.pem`.
struct Secured {
    cluster: Cluster,
    id: ClusterId,
    folder: PathBuf,
}

impl Secured {
    /// Starts a plaintext cluster, stops it, and adds `[tls]` to its configurations.
    fn configure() -> Self {
        let mut cluster = cluster();
        let id = runtime().block_on(cluster.client()).expect("connects").cluster_id();
        cluster.kill_all();
        let folder = cluster.files().config("node-1").with_file_name("tls");
        std::fs::create_dir(&folder).expect("writable");
        let secured = Self { cluster, id, folder };
        for (name, _) in secured.processes() {
            let path = secured.cluster.files().config(&name);
            let admin = if name.starts_with("observer") { "initial_admin = 'admin'\n" } else { "" };
            let tls =
                format!("[tls]\ncert_file = 'tls/{name}.pem'\nkey_file = 'tls/{name}.key'\nca_file = 'tls/ca.pem'");
            let text = std::fs::read_to_string(&path).expect("a configuration");
            std::fs::write(&path, format!("{admin}{text}{tls}")).expect("writable");
        }
        secured
    }

    /// Starts the processes, and returns the administrator's connector and client.
    async fn start(&mut self) -> (Connector, Client) {
        for id in 1..=3 {
            self.cluster.start_process("observer", id).expect("starts");
            self.cluster.start_process("server", id).expect("starts");
        }
        let [ca, certificate, key] = ["ca.pem", "admin.pem", "admin.key"].map(|name| self.file(name));
        let connector = Connector::from_files(&ca, Some((certificate.as_path(), key.as_path()))).expect("valid files");
        let builder = Client::builder().observers(self.cluster.observers()).connect_timeout(WAIT);
        let client = builder.security(SecurityConfig::new(connector.clone(), Credentials::none())).build().await;
        let client = client.unwrap_or_else(|e| panic!("{e}\n{}", self.cluster.logs()));
        self.wait_healthy(&client).await;
        (connector, client)
    }

    async fn wait_healthy(&self, client: &Client) {
        for partition in 0..3 {
            let healthy = ClusterView::new(client).wait_healthy("orders", partition).await;
            healthy.unwrap_or_else(|e| panic!("{e}\n{}", self.cluster.logs()));
        }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    fn node(&self, id: u64) -> Identity {
        Identity::node(self.id, NodeId(id))
    }

    fn observer(&self, id: u64) -> Identity {
        Identity::observer(self.id, NodeId(id))
    }

    fn admin(&self) -> Identity {
        Identity::user(self.id, "admin").expect("a valid name")
    }

    fn processes(&self) -> Vec<(String, Identity)> {
        let of = |id| [(format!("node-{id}"), self.node(id)), (format!("observer-{id}"), self.observer(id))];
        (1..=3).flat_map(of).collect()
    }

    fn client_listeners(&self) -> Vec<SocketAddr> {
        (1..=3).flat_map(|id| [self.cluster.ports().node(id), self.cluster.ports().observer(id)]).collect()
    }

    fn trust(&self, authorities: &[&Authority]) {
        let bundle: String = authorities.iter().map(|ca| ca.cert_pem()).collect();
        write_public(&self.file("ca.pem"), bundle.as_bytes()).expect("writable");
    }

    fn issue_all(&self, ca: &Authority) {
        for (name, identity) in self.processes().into_iter().chain([("admin".to_owned(), self.admin())]) {
            let issued = ca.issue(&identity, &["127.0.0.1".to_owned()], 100 * DAY).expect("issues");
            issued.write(&self.file(&format!("{name}.pem")), &self.file(&format!("{name}.key"))).expect("writable");
        }
    }

    async fn wait_for_log(&self, process: &str, part: &str) {
        let path = self.cluster.files().log(process);
        eventually(part, async || {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            log.contains(part).then_some(()).ok_or(log)
        })
        .await;
    }

    /// Waits until a handshake with each process succeeds, or until each one fails.
    async fn wait_for_handshakes(&self, connector: &Connector, succeed: bool) {
        for address in self.client_listeners() {
            eventually("a reload", async || handshake(connector, address).await.is_ok() == succeed).await;
        }
    }

    /// The value of a metric of node 1.
    async fn metric(&self, admin: &Connector, name: &str) -> Option<f64> {
        let security = SecurityConfig::new(admin.clone(), Credentials::none());
        let page = scrape_secure(self.cluster.ports().node_metrics(1), &security).await.ok()?;
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok())
    }

    fn peer_hello(&self, from: u64) -> Frame {
        let hello = PeerHello {
            cluster_id: self.id.to_string(),
            node: from,
            incarnation: INCARNATION,
            protocol_version: PROTOCOL_VERSION,
            to_node: if from == 3 { 1 } else { 3 },
        };
        Frame { hello: Some(hello), ..Frame::default() }
    }

    /// The status of each `Session` method, for a caller that claims to be node 1.
    async fn session_calls(&self, caller: &Connector) -> [Option<Code>; 3] {
        let mut client = SessionClient::new(channel(caller, self.cluster.ports().observer(1)));
        let cluster_id = self.id.to_string();
        let hello = Hello {
            cluster_id: cluster_id.clone(),
            node: 1,
            node_name: "node-1".to_owned(),
            incarnation: INCARNATION,
            disk_id: DiskId(1).to_string(),
            address: "127.0.0.1:1".to_owned(),
            peer_address: "127.0.0.1:2".to_owned(),
            protocol_version: PROTOCOL_VERSION,
            ..Hello::default()
        };
        let hello = SessionUp { kind: Some(session_up::Kind::Hello(hello)) };
        let notice = ExitNoticeRequest { cluster_id, node: 1, incarnation: 2, ..ExitNoticeRequest::default() };
        let opened = first_answer(client.open(stream::iter([hello]).chain(stream::pending())).await).await;
        let supervised = client.supervise(stream::iter([notice.clone()]).chain(stream::pending())).await;
        let (supervised, notified) = (first_answer(supervised).await, client.exit_notice(notice).await);
        [opened.err(), supervised.err(), notified.err()].map(|status| status.map(|status| status.code()))
    }
}

/// A client that trusts `trusted`, with a certificate from `issuer`.
fn connector(trusted: &Authority, issuer: &Authority, identity: &Identity) -> Connector {
    let issued = issuer.issue(identity, &[], DAY).expect("issues");
    let certificate = (issued.cert_pem.as_bytes(), issued.key_pem().as_bytes());
    Connector::from_pem(trusted.cert_pem().as_bytes(), Some(certificate)).expect("valid")
}

fn anonymous(trusted: &Authority) -> Connector {
    Connector::from_pem(trusted.cert_pem().as_bytes(), None).expect("valid")
}

fn channel(connector: &Connector, address: SocketAddr) -> quorate_client::Channel {
    SecurityConfig::new(connector.clone(), Credentials::none()).channel(&address.to_string()).expect("an address")
}

async fn handshake(connector: &Connector, address: SocketAddr) -> Result<ClientStream<TcpStream>, HandshakeError> {
    connector.connect("127.0.0.1", TcpStream::connect(address).await.expect("listens")).await
}

async fn first_answer<T>(call: Result<tonic::Response<tonic::Streaming<T>>, Status>) -> Result<Option<T>, Status> {
    call?.into_inner().message().await
}

async fn wait_closed(mut stream: impl AsyncRead + Unpin) {
    let closed = tokio::time::timeout(WAIT, stream.read_to_end(&mut Vec::new())).await.is_ok();
    assert!(closed, "a connection that never authenticated is still open");
}

async fn publish(client: &Client) {
    let producer = client.producer("orders").build().await.expect("a producer");
    producer.send(Record::new("payment")).await.expect("queued").await.expect("stored");
}

#[test]
fn certificates_bind_peers_and_sessions_and_are_replaced_without_a_restart() {
    let mut secured = Secured::configure();
    let [old, new] = [200, 300].map(|days: u32| Authority::create(secured.id, days * DAY).expect("a CA"));
    secured.trust(&[&old]);
    secured.issue_all(&old);
    lint_checks_the_certificate(&secured);
    runtime().block_on(async {
        let (admin, client) = secured.start().await;
        let secured = &secured;
        let mut idle = Vec::new();
        let ports = secured.cluster.ports();
        for address in [ports.node(2), ports.observer(2)] {
            let stream = handshake(&anonymous(&old), address).await.expect("needs no certificate");
            idle.push(tokio::spawn(wait_closed(stream)));
        }
        for address in [ports.node(2), ports.node_peer(2), ports.node_metrics(2), ports.observer_peer(2)] {
            idle.push(tokio::spawn(wait_closed(TcpStream::connect(address).await.expect("listens"))));
        }

        only_peers_speak_raft(secured, &old).await;
        only_the_node_itself_has_its_session(secured, &old).await;
        secured.wait_healthy(&client).await;
        under_load(secured, &admin, &client, rotate(secured, &admin, [&old, &new])).await;
        tokio::join!(
            a_broken_file_keeps_the_last_certificate(secured, &admin, &client),
            a_restarted_node_uses_the_new_ca(secured, &client, [&old, &new]),
        );
        for connection in idle {
            connection.await.expect("closed");
        }
    });
}

fn lint_checks_the_certificate(secured: &Secured) {
    let config = secured.cluster.files().config("node-1");
    let lint =
        |set: &str| quorate_offline(&["config", "lint", "server", "--config", &config.to_string_lossy(), "--set", set]);
    assert_eq!(lint("node_id=1").ok().stderr, "");
    assert!(lint("advertise=db:1").ok().stderr.contains("does not cover the host of db:1"));
    let wrong = lint("node_id=2");
    assert!(wrong.code() != 0 && wrong.stderr.contains("node/1, but this process is"), "{wrong:?}");
}

async fn only_peers_speak_raft(secured: &Secured, ca: &Authority) {
    let ports = secured.cluster.ports();
    let hello = async |caller: &Connector, address: SocketAddr, frames: Vec<Frame>| {
        let mut client = PeerClient::new(channel(caller, address));
        first_answer(client.control(stream::iter(frames)).await).await.map(|ack| ack.expect("an answer").error)
    };
    let with = |identity: &Identity| connector(ca, ca, identity);
    let foreign = Identity::node(ClusterId(7), NodeId(1));
    for (address, other_role) in [(ports.node_peer(3), secured.observer(1)), (ports.observer_peer(3), secured.node(1))]
    {
        for caller in [anonymous(ca), with(&secured.admin()), with(&foreign), with(&other_role)] {
            let answer = hello(&caller, address, vec![secured.peer_hello(1)]).await;
            assert!(answer.is_err(), "{address}: {answer:?}");
        }
    }
    secured.wait_for_log("node-3", "user admin is not a peer of node 3").await;
    secured.wait_for_log("observer-3", "belongs to cluster 00000000000000000000000000000007").await;

    for (address, second) in [(ports.node_peer(3), secured.node(2)), (ports.observer_peer(3), secured.observer(2))] {
        let refusal = hello(&with(&second), address, vec![secured.peer_hello(1)]).await.expect("a peer");
        assert!(refusal.contains(&format!("the certificate belongs to {}", second.subject)), "{refusal}");
    }

    // Observer 2 greets under its own name, and then sends a heartbeat of term 1 from replica 1 to replica 3.
    let envelope = Envelope {
        raft_group_id: RaftGroupId::DIRECTORY.get(),
        from_replica: 1,
        to_replica: 3,
        from_incarnation: INCARNATION,
        message: vec![0x08, 8, 0x10, 3, 0x18, 1, 0x20, 1].into(),
        ..Envelope::default()
    };
    let frames = [secured.peer_hello(2), Frame { envelopes: vec![envelope], ..Frame::default() }];
    let mut client = PeerClient::new(channel(&with(&secured.observer(2)), ports.observer_peer(3)));
    let _open = client.control(stream::iter(frames)).await.expect("a peer");
    secured.wait_for_log("observer-3", "it names another observer's replica").await;
}

async fn only_the_node_itself_has_its_session(secured: &Secured, ca: &Authority) {
    for identity in [secured.admin(), secured.observer(1), secured.node(2)] {
        let codes = secured.session_calls(&connector(ca, ca, &identity)).await;
        assert_eq!(codes, [Some(Code::PermissionDenied); 3], "{identity}");
    }
    secured.wait_for_log("observer-1", "claims to be from node 1, but the certificate belongs to node 2").await;
    for caller in [anonymous(ca), connector(ca, ca, &Identity::node(ClusterId(7), NodeId(1)))] {
        assert_eq!(secured.session_calls(&caller).await, [Some(Code::Unauthenticated); 3]);
    }
}

/// Runs `change` while records are published and new connections are opened. None of them may fail.
async fn under_load(secured: &Secured, admin: &Connector, client: &Client, change: impl std::future::Future) {
    let done = AtomicBool::new(false);
    let publishing = async {
        let producer = client.producer("orders").build().await.expect("a producer");
        while !done.load(Relaxed) {
            producer.send(Record::new("payment")).await.expect("queued").await.expect("stored");
        }
    };
    let connecting = async {
        for address in secured.client_listeners().into_iter().cycle().take_while(|_| !done.load(Relaxed)) {
            handshake(admin, address).await.unwrap_or_else(|e| panic!("{address}: {e}"));
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::join!(publishing, connecting, async {
        change.await;
        done.store(true, Relaxed);
    });
}

/// The three steps of docs/operations/certificates.md.
async fn rotate(secured: &Secured, admin: &Connector, [old, new]: [&Authority; 2]) {
    let probe = Probe::new(secured, [old, new]);
    secured.trust(&[old, new]);
    secured.wait_for_handshakes(&connector(old, new, &secured.admin()), true).await;
    eventually("the client trusts the new CA", async || probe.accepts(admin, true).await).await;

    secured.issue_all(new);
    secured.wait_for_handshakes(&connector(new, new, &secured.admin()), true).await;
    eventually("the client has its new certificate", async || probe.accepts(admin, false).await).await;

    secured.trust(&[new]);
    secured.wait_for_handshakes(&connector(new, old, &secured.admin()), false).await;
}

/// Two servers with a certificate from the new CA. Handshakes with them show which files a connector has loaded.
struct Probe {
    trusts_both: NodeTls,
    trusts_new: NodeTls,
}

impl Probe {
    fn new(secured: &Secured, [old, new]: [&Authority; 2]) -> Self {
        let server = |name: &str, bundle: &str| {
            let [cert_file, key_file, ca_file] = ["pem", "key", "ca"].map(|end| secured.file(&format!("{name}.{end}")));
            let issued = new.issue(&secured.node(9), &["127.0.0.1".to_owned()], DAY).expect("issues");
            issued
                .write(&cert_file, &key_file)
                .and_then(|()| write_public(&ca_file, bundle.as_bytes()))
                .expect("written");
            let files = TlsFiles { cert_file, key_file, ca_file };
            NodeTls::load(&files, secured.node(9)).expect("valid files")
        };
        let both = [old.cert_pem(), new.cert_pem()].concat();
        Self { trusts_both: server("trusts-both", &both), trusts_new: server("trusts-new", new.cert_pem()) }
    }

    async fn accepts(&self, client: &Connector, trusts_old: bool) -> bool {
        let (server, (near, far)) =
            (if trusts_old { &self.trusts_both } else { &self.trusts_new }, tokio::io::duplex(1 << 16));
        let accepting = server.accept(Listener::Metrics, far);
        tokio::join!(accepting, client.connect_http1("127.0.0.1", near)).0.is_ok()
    }
}

async fn a_broken_file_keeps_the_last_certificate(secured: &Secured, admin: &Connector, client: &Client) {
    let has = async |name: &str, expected: f64| {
        eventually(name, async || secured.metric(admin, name).await.map(f64::ceil) == Some(expected)).await;
    };
    let (path, good) = (secured.file("node-1.pem"), std::fs::read(secured.file("node-1.pem")).expect("readable"));
    std::fs::write(&path, &good[..good.len() / 2]).expect("writable");
    secured.wait_for_log("node-1", "ALARM: the TLS files on disk are not in use").await;
    has("quorate_tls_reload_failed", 1.0).await;
    has("quorate_tls_certificate_expiry_days", 100.0).await;
    has("quorate_tls_ca_expiry_days", 300.0).await;
    publish(client).await;
    std::fs::write(&path, good).expect("writable");
    has("quorate_tls_reload_failed", 0.0).await;
}

/// All connections to and from the node are opened again, so its peers must have reloaded too.
async fn a_restarted_node_uses_the_new_ca(secured: &Secured, client: &Client, [old, new]: [&Authority; 2]) {
    let view = ClusterView::new(client);
    let killed = view.pid("server", 3).await.expect("running");
    killed.kill().expect("killed");
    eventually("a restart", async || view.pid("server", 3).await.is_ok_and(|pid| pid != killed)).await;
    secured.wait_healthy(client).await;
    publish(client).await;

    let address = secured.cluster.ports().node_peer(3);
    handshake(&connector(new, new, &secured.node(2)), address).await.expect("both use the new CA");
    let refusal = handshake(&connector(new, old, &secured.node(2)), address).await.expect_err("the old CA");
    assert!(refusal.to_string().contains("does not trust the CA"), "{refusal}");
}

/// Runs the commands of the book, and its `issue` for the other processes.
fn issue_with_openssl(folder: &Path, cluster: ClusterId) {
    let page = include_str!("../../../../docs/operations/certificates.md");
    let commands = page.split("```sh\n").nth(1).and_then(|block| block.split("```").next()).expect("a block");
    let others = r#"for name in node-2 node-3 observer-2 observer-3; do
        issue $name "URI:quorate://$CLUSTER/${name%-*}/${name#*-},$HOSTS" serverAuth,clientAuth
    done
    openssl ec -in node-2.key -out sec1.key && mv sec1.key node-2.key"#;
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("{commands}{others}")]).current_dir(folder);
    let output = shell.env("CLUSTER", cluster.to_string()).env("HOSTS", "IP:127.0.0.1").output().expect("sh");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
#[ignore = "long: needs openssl, and starts a cluster twice"]
fn a_cluster_runs_on_certificates_from_openssl_and_s_client_connects() {
    let mut secured = Secured::configure();
    issue_with_openssl(&secured.folder, secured.id);
    assert_eq!(CertificateInfo::read(&secured.file("node-3.pem")).expect("valid")[0].identity(), Ok(secured.node(3)));
    runtime().block_on(async { publish(&secured.start().await.1).await });

    let s_client = |address: SocketAddr, flags: &str| {
        let common = format!("s_client -connect {address} -CAfile ca.pem -verify_return_error -verify_ip 127.0.0.1");
        let mut command = Command::new("openssl");
        command.args(common.split(' ').chain(flags.split(' '))).current_dir(&secured.folder).stdin(Stdio::null());
        let output = command.output().expect("openssl");
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let ports = secured.cluster.ports();
    for (address, flags, expected) in [
        (ports.node(1), "-alpn h2", "ALPN protocol: h2"),
        (ports.observer(1), "-alpn h2 -tls1_2", "TLSv1.2"),
        (ports.node_metrics(1), "-alpn http/1.1", "ALPN protocol: http/1.1"),
        (ports.node_peer(1), "-tls1_2 -cert node-2.pem -key node-2.key", "Verification: OK"),
    ] {
        let (is_ok, text) = s_client(address, flags);
        assert!(is_ok && text.contains(expected), "{flags}: {text}");
    }
    // With TLS 1.2, the server's verdict on the client's certificate is part of the handshake.
    for flags in ["-tls1_2", "-tls1_2 -cert admin.pem -key admin.key"] {
        let (is_ok, text) = s_client(ports.node_peer(1), flags);
        assert!(!is_ok && text.contains("alert"), "{flags}: {text}");
    }
    let (is_ok, text) = s_client(ports.node(1), "-tls1_1 -cipher DEFAULT@SECLEVEL=0");
    assert!(!is_ok, "{text}");
}
