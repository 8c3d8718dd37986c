//! TLS connections over loopback, and certificates for this crate's tests.

use std::net::SocketAddr;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use quorate_proto::ids::{ClusterId, NodeId};
use quorate_tls::issue::{write_public, Authority};
use quorate_tls::{ClientStream, Connector, Identity, NodeTls, TlsFiles};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::accept::{incoming, Accepted, Incoming, Purpose, UNAUTHENTICATED_MAX};

pub(crate) const CLUSTER: ClusterId = ClusterId(9);
const DAY: Duration = Duration::from_secs(86_400);

/// A CA whose certificates cover 127.0.0.1. Their files exist until it is dropped.
pub(crate) struct TestCa {
    authority: Authority,
    folder: tempfile::TempDir,
}

impl TestCa {
    pub fn new() -> Self {
        Self { authority: Authority::create(CLUSTER, 1_000 * DAY).unwrap(), folder: tempfile::tempdir().unwrap() }
    }

    pub fn write(&self, identity: &Identity) -> TlsFiles {
        let folder = tempfile::tempdir_in(&self.folder).unwrap().keep();
        let [cert_file, key_file, ca_file] = ["cert.pem", "key.pem", "ca.pem"].map(|name| folder.join(name));
        let issued = self.authority.issue(identity, &["127.0.0.1".into()], 10 * DAY).unwrap();
        issued.write(&cert_file, &key_file).unwrap();
        write_public(&ca_file, self.authority.cert_pem().as_bytes()).unwrap();
        TlsFiles { cert_file, key_file, ca_file }
    }

    pub fn node(&self, id: u64) -> NodeTls {
        let identity = Identity::node(CLUSTER, NodeId(id));
        NodeTls::load(&self.write(&identity), identity).unwrap()
    }
}

/// A client listener with TLS.
struct Listener {
    ca: TestCa,
    address: SocketAddr,
    incoming: Incoming,
}

impl Listener {
    fn start() -> Self {
        crate::space::raise_open_file_limit();
        let ca = TestCa::new();
        let (address, incoming) = incoming(Purpose::Clients, ([127, 0, 0, 1], 0).into(), Some(&ca.node(1))).unwrap();
        Self { ca, address, incoming }
    }

    async fn socket(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// Both ends of a connection without a client certificate.
    async fn anonymous(&mut self) -> (ClientStream<TcpStream>, Accepted) {
        let connector = Connector::from_pem(self.ca.authority.cert_pem().as_bytes(), None).unwrap();
        let client = connector.connect("127.0.0.1", self.socket().await).await.unwrap();
        (client, self.incoming.next().await.unwrap().unwrap())
    }
}

async fn is_closed(stream: &mut (impl AsyncRead + Unpin)) -> bool {
    stream.read(&mut [0]).await.map_or(true, |bytes| bytes == 0)
}

async fn is_open((client, served): &mut (ClientStream<TcpStream>, Accepted)) -> bool {
    client.write_all(&[1]).await.is_ok() && !is_closed(served).await
}

#[tokio::test]
async fn only_authenticated_connections_outlast_the_timeout() {
    let mut listener = Listener::start();
    let mut logged_in = listener.anonymous().await;
    logged_in.1.info().mark_authenticated();

    let (dialler, socket) = (listener.ca.node(2), listener.socket().await);
    let expected = Identity::node(CLUSTER, NodeId(1));
    let (client, served) = tokio::join!(dialler.connect("127.0.0.1", &expected, socket), async {
        let mut served = listener.incoming.next().await.unwrap().unwrap();
        served.write_all(&[0]).await.unwrap();
        served
    });
    assert_eq!(served.info().check_claim(dialler.identity()), Ok(()));
    assert!(served.info().check_claim(&expected).unwrap_err().contains("belongs to node 2"));
    let mut certified = (client.unwrap(), served);

    let (mut silent, mut anonymous) = (listener.socket().await, listener.anonymous().await);
    assert!(anonymous.1.info().check_claim(&expected).is_err());
    // A client that never reads keeps the server in a write.
    while anonymous.1.write_all(&[0; 1 << 16]).await.is_ok() {}
    anonymous.1.info().mark_authenticated();
    assert!(is_closed(&mut anonymous.1).await && is_closed(&mut silent).await);
    assert!(is_open(&mut logged_in).await && is_open(&mut certified).await);
}

#[tokio::test]
async fn a_flood_evicts_the_oldest_unauthenticated_connection() {
    let mut listener = Listener::start();
    let mut logged_in = listener.anonymous().await;
    logged_in.1.info().mark_authenticated();
    let (mut oldest, mut second) = (listener.anonymous().await, listener.anonymous().await);
    let mut flood = Vec::new();
    for _ in 2..UNAUTHENTICATED_MAX {
        flood.push(listener.socket().await);
    }
    let mut newest = listener.anonymous().await;
    assert!(!is_open(&mut oldest).await);
    assert!(is_open(&mut second).await && is_open(&mut newest).await && is_open(&mut logged_in).await);
}

#[tokio::test]
async fn reading_pauses_until_the_client_has_authenticated() {
    let (mut listener, limit) = (Listener::start(), 128 << 10);
    let (mut client, mut served) = listener.anonymous().await;
    let sending = async {
        client.write_all(&vec![0; limit + 1]).await.unwrap();
        client.flush().await.unwrap();
    };
    let mut buffer = vec![0; limit];
    tokio::join!(sending, served.read_exact(&mut buffer)).1.unwrap();
    let info = served.info().clone();
    let mut last = tokio::spawn(async move { served.read_u8().await });
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert!((&mut last).now_or_never().is_none());
    info.mark_authenticated();
    last.await.unwrap().unwrap();
}

#[tokio::test]
async fn a_handshake_does_not_need_the_runtime_of_the_server() {
    let listener = Listener::start();
    let connector = Connector::from_pem(listener.ca.authority.cert_pem().as_bytes(), None).unwrap();
    let address = listener.address;
    let client = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { connector.connect("127.0.0.1", TcpStream::connect(address).await.unwrap()).await })
    });
    // This blocks the only thread of the server's runtime.
    assert!(client.join().unwrap().is_ok());
}
