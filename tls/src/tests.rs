//! Loading, reloading and handshakes, with real certificates.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_proto::ids::{ClusterId, NodeId};
use quorate_testing::{eventually, until};
use tempfile::TempDir;
use tokio::io::{AsyncWriteExt, DuplexStream};

use crate::issue::{write_public, Authority, Issued};
use crate::*;

const CLUSTER: ClusterId = ClusterId(0xab);
const HOUR: Duration = Duration::from_secs(3_600);
const ADDRESS: &str = "localhost:1";

fn node(id: u64) -> Identity {
    Identity::node(CLUSTER, NodeId(id))
}

fn alice() -> Identity {
    Identity::user(CLUSTER, "alice").unwrap()
}

fn authority() -> Authority {
    Authority::create(CLUSTER, 240 * HOUR).unwrap()
}

fn issue(ca: &Authority, identity: &Identity) -> Issued {
    ca.issue(identity, &["localhost".into(), "::1".into()], 12 * HOUR).unwrap()
}

fn expired(ca: &Authority, identity: &Identity) -> Issued {
    ca.issue_between(identity, &[], UNIX_EPOCH + HOUR, UNIX_EPOCH + 25 * HOUR).unwrap()
}

fn files_in(folder: &Path) -> TlsFiles {
    TlsFiles { cert_file: folder.join("cert.pem"), key_file: folder.join("key.pem"), ca_file: folder.join("ca.pem") }
}

fn write(ca: &Authority, issued: &Issued) -> (TempDir, TlsFiles) {
    let folder = tempfile::tempdir().unwrap();
    let files = files_in(folder.path());
    issued.write(&files.cert_file, &files.key_file).unwrap();
    write_public(&files.ca_file, ca.cert_pem().as_bytes()).unwrap();
    (folder, files)
}

fn process(ca: &Authority, identity: Identity) -> (NodeTls, TlsFiles, TempDir) {
    let (folder, files) = write(ca, &issue(ca, &identity));
    (NodeTls::load(&files, identity).unwrap(), files, folder)
}

fn client(ca: &Authority, issued: Option<&Issued>) -> Connector {
    let certificate = issued.map(|issued| (issued.cert_pem.as_bytes(), issued.key_pem().as_bytes()));
    Connector::from_pem(ca.cert_pem().as_bytes(), certificate).unwrap()
}

type ServerView = Result<Result<PeerCertificate, NoIdentity>, HandshakeError>;

/// Runs both sides of a handshake. The server then sends a byte, as an HTTP/2 server sends its settings.
async fn handshake<S>(
    server: &NodeTls,
    listener: Listener,
    connect: impl AsyncFnOnce(DuplexStream) -> Result<S, HandshakeError>,
) -> (ServerView, Result<(), HandshakeError>) {
    let (near, far) = tokio::io::duplex(1 << 16);
    let serving = async {
        let (mut stream, certificate) = server.accept(listener, far).await?;
        stream.write_all(&[0]).await.unwrap();
        Ok(certificate)
    };
    let (served, connected) = tokio::join!(serving, connect(near));
    (served, connected.map(drop))
}

async fn visit(server: &NodeTls, listener: Listener, client: &Connector) -> (ServerView, Result<(), HandshakeError>) {
    handshake(server, listener, async |socket| client.connect(ADDRESS, socket).await).await
}

#[track_caller]
fn assert_fails<T, E: ToString>(result: Result<T, E>, part: &str) {
    let text = result.err().map(|error| error.to_string());
    assert!(text.as_ref().is_some_and(|text| text.contains(part)), "expected `{part}` in {text:?}");
}

#[test]
fn an_issued_certificate_is_described_and_its_key_is_private() {
    let ca = authority();
    let issued = issue(&ca, &node(1));
    let (_folder, files) = write(&ca, &issued);
    let info = CertificateInfo::read(&files.cert_file).unwrap().remove(0);
    assert_eq!((info.identity(), &info.issuer, info.is_ca), (Ok(node(1)), &ca.info().subject, false));
    assert!((0.49..=0.5).contains(&info.days_left(SystemTime::now())));
    assert!(["localhost", "localhost:7", "[::1]:7", "::1"].iter().all(|host| info.covers(host)));
    assert!(!info.covers("127.0.0.1:7"));
    assert_eq!(ca.cluster(), Some(CLUSTER));
    assert_eq!(ca.issue(&alice(), &[], Duration::MAX).unwrap().info.not_after, ca.info().not_after);
    assert_fails(ca.issue(&node(1), &["a:1".into()], HOUR), "neither a DNS name");

    assert_eq!(std::fs::metadata(&files.key_file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(key_file_warning(&files.key_file), None);
    std::fs::set_permissions(&files.key_file, PermissionsExt::from_mode(0o644)).unwrap();
    assert!(key_file_warning(&files.key_file).is_some());
    assert!(!format!("{issued:?}{ca:?}").contains("PRIVATE"));

    let twice = CertificateInfo { uris: vec![node(1).to_string(), node(2).to_string()], ..info };
    assert_fails(twice.identity(), "exactly one");
}

#[test]
fn a_node_refuses_files_that_it_could_not_use() {
    let ca = authority();
    let load = |issued: &Issued| {
        let (_folder, files) = write(&ca, issued);
        NodeTls::load(&files, node(1))
    };
    assert_fails(load(&issue(&ca, &node(2))), "node/2, but this process is");
    assert_fails(load(&issue(&ca, &Identity::observer(CLUSTER, NodeId(1)))), "observer/1, but");
    assert_fails(load(&issue(&ca, &Identity::node(ClusterId(1), NodeId(1)))), "but this process is");
    assert_fails(load(&issue(&authority(), &node(1))), "cert.pem: the certificate is not signed by a trusted CA");
    assert_fails(load(&expired(&ca, &node(1))), "expired at 1970-01-02T01:00:00Z");

    let (_folder, files) = write(&ca, &issue(&ca, &node(1)));
    let with_key = |content: &str| {
        std::fs::write(&files.key_file, content).unwrap();
        NodeTls::load(&files, node(1))
    };
    let other = issue(&ca, &node(1));
    assert_fails(with_key(other.key_pem()), "key.pem: the key does not belong");
    assert_fails(with_key(&other.key_pem()[..100]), "truncated");
    assert_fails(with_key(""), "no private key");
    assert_fails(with_key(&other.key_pem().replace("PRIVATE", "ENCRYPTED PRIVATE")), "is encrypted");
    let one_line = with_key(&other.key_pem().replace('\n', " ")).unwrap_err().to_string();
    assert!(one_line.len() < files.key_file.as_os_str().len() + 80, "the error quotes the key");
}

#[test]
fn no_certificate_of_a_bundle_is_skipped_silently() {
    let old = authority().cert_pem().to_owned();
    let new = authority().cert_pem().to_owned();
    let load = |bundle: String| Connector::from_pem(bundle.as_bytes(), None);
    for (bundle, problem) in [
        (format!("{}{new}", old.trim_end()), "alone on its line"),
        (format!("{old} {new}"), "alone on its line"),
        (format!("\u{feff}{old}{new}"), "line 1: "),
        (format!("{old}{}", new.replace('\n', "\\n")), "alone on its line"),
        (format!("{old}{}", &new[1..]), "alone on its line"),
        (format!("{old}{}", new.split_once('\n').unwrap().1), "no matching BEGIN"),
        (format!("{}{new}", old.replace("-----END CERTIFICATE-----", "")), "no END line"),
        (format!("{old}{}", new.replace("CERTIFICATE", "TRUSTED CERTIFICATE")), "`TRUSTED CERTIFICATE` is not"),
        (format!("{old}{}", new.replace("", "\0")), "UTF-16"),
        (format!("{old}{}\n{new}", pem::CHAIN_ONLY), "has issued no other CA"),
    ] {
        assert_fails(load(bundle), problem);
    }
    let key = issue(&authority(), &alice()).key_pem().to_owned();
    let tolerated = format!("# Zürich\n{}\n{key}subject=x\n{}", old.replace('\n', "\r\n"), new.trim_end());
    assert_eq!(CertificateInfo::from_pem(tolerated.as_bytes()).unwrap().len(), 2);
}

#[tokio::test]
async fn a_client_listener_reports_the_identity_or_why_there_is_none() {
    let ca = authority();
    let (server, ..) = process(&ca, node(1));
    let seen = async |issued: Option<&Issued>| visit(&server, Listener::Clients, &client(&ca, issued)).await.0.unwrap();
    assert_eq!(seen(Some(&issue(&ca, &alice()))).await.unwrap().identity, alice());
    assert_eq!(seen(None).await, Err(NoIdentity::NoCertificate));
    let foreign = Identity::user(ClusterId(1), "alice").unwrap();
    assert_fails(seen(Some(&issue(&ca, &foreign))).await, "belongs to cluster");

    let (root, now) = (Identity::recovery(CLUSTER, "root").unwrap(), SystemTime::now());
    assert!(seen(Some(&ca.issue(&root, &[], MAX_RECOVERY_VALIDITY).unwrap())).await.is_ok());
    assert_fails(ca.issue(&root, &[], 25 * HOUR), "at most 24 h");
    let long = ca.issue_between(&root, &[], now - HOUR, now + 24 * HOUR).unwrap();
    assert_fails(seen(Some(&long)).await, "more than 24 h");
}

#[tokio::test]
async fn a_peer_listener_accepts_only_its_own_cluster_and_role() {
    let ca = authority();
    let (server, ..) = process(&ca, node(1));
    let attempt = async |identity| visit(&server, Listener::Peers, &client(&ca, Some(&issue(&ca, &identity)))).await;
    assert_eq!(attempt(node(2)).await.0.unwrap().unwrap().identity, node(2));
    for (identity, reason) in [
        (alice(), "user alice is not a peer of node 1"),
        (Identity::observer(CLUSTER, NodeId(2)), "observer 2 is not a peer"),
        (Identity::node(ClusterId(1), NodeId(2)), "belongs to cluster"),
    ] {
        let (served, connected) = attempt(identity).await;
        assert_fails(served, reason);
        assert_fails(connected, "the server refused the client's certificate");
    }
    assert_fails(visit(&server, Listener::Peers, &client(&ca, None)).await.0, "presented no certificate");
}

#[tokio::test]
async fn a_dialler_checks_the_identity_of_the_server() {
    let ca = authority();
    let ((server, ..), (dialler, ..)) = (process(&ca, node(1)), process(&ca, node(2)));
    let dial =
        async |id| handshake(&server, Listener::Peers, async |s| dialler.connect(ADDRESS, &node(id), s).await).await;
    assert_eq!(dial(1).await.1, Ok(()));
    assert_fails(dial(3).await.1, "expected node 3 at localhost:1, but the certificate belongs to node 1");
}

#[tokio::test]
async fn both_sides_explain_a_failed_handshake() {
    let (ca, other) = (authority(), authority());
    let (server, ..) = process(&ca, node(1));
    let (served, connected) = visit(&server, Listener::Clients, &client(&other, None)).await;
    assert!(connected.as_ref().is_err_and(HandshakeError::is_permanent));
    assert_fails(connected, "the server's certificate is not signed by a trusted CA");
    assert_fails(served, "it does not trust the CA");

    let (served, connected) = visit(&server, Listener::Clients, &client(&ca, Some(&expired(&ca, &alice())))).await;
    assert_fails(served, "the client's certificate expired at");
    assert_fails(connected, "it is expired");

    let anonymous = client(&ca, None);
    let (_, connected) = handshake(&server, Listener::Clients, async |s| anonymous.connect("db:1", s).await).await;
    assert_fails(connected, "does not cover the host db (its hosts: localhost, ");

    let (mut near, far) = tokio::io::duplex(1 << 16);
    near.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await.unwrap();
    assert_fails(server.accept(Listener::Clients, far).await, "the client is not speaking TLS");
    let (near, mut far) = tokio::io::duplex(1 << 16);
    far.write_all(&[0, 0, 0, 4, 0, 0, 0, 0, 0]).await.unwrap();
    assert_fails(anonymous.connect(ADDRESS, near).await, "the server is not speaking TLS");

    let (near, _) = tokio::io::duplex(1);
    assert!(anonymous.connect(ADDRESS, near).await.is_err_and(|error| !error.is_permanent()));
}

#[tokio::test]
async fn the_ca_is_rotated_through_a_bundle_and_a_broken_file_changes_nothing() {
    let (old, new) = (authority(), authority());
    let (server, files, _folder) = process(&old, node(1));
    let both = [old.cert_pem(), new.cert_pem()].concat();
    let (_client_folder, client_files) = write(&old, &issue(&old, &alice()));
    write_public(&client_files.ca_file, both.as_bytes()).unwrap();
    let TlsFiles { cert_file, key_file, ca_file } = &client_files;
    let user = Connector::from_files(ca_file, Some((cert_file, key_file))).unwrap();

    // The new certificate does not chain to the old bundle.
    let renewed = issue(&new, &node(1));
    renewed.write(&files.cert_file, &files.key_file).unwrap();
    until("a reload", || server.status().reload_failure.is_some_and(|error| error.to_string().contains("trusted CA")));
    assert_eq!(server.status().authority, *old.info());
    assert_eq!(visit(&server, Listener::Clients, &user).await.1, Ok(()));

    write_public(&files.ca_file, both.as_bytes()).unwrap();
    until("a reload", || server.status().reload_failure.is_none());
    assert_eq!((server.status().certificate, &server.status().authority), (renewed.info, new.info()));
    assert_eq!(visit(&server, Listener::Clients, &user).await.1, Ok(()));

    write_public(&files.ca_file, new.cert_pem().as_bytes()).unwrap();
    eventually("a refusal of the old CA", async || visit(&server, Listener::Clients, &user).await.1.is_err()).await;
    issue(&new, &alice()).write(cert_file, key_file).unwrap();
    eventually("the client's reload", async || visit(&server, Listener::Clients, &user).await.1.is_ok()).await;
}

#[test]
fn a_renewed_certificate_must_keep_the_advertised_hosts() {
    let ca = authority();
    let (_folder, files) = write(&ca, &issue(&ca, &node(1)));
    let server = NodeTls::load_advertised(&files, node(1), &["uncovered:1".into(), ADDRESS.into()]).unwrap();
    ca.issue(&node(1), &["db".into()], HOUR).unwrap().write(&files.cert_file, &files.key_file).unwrap();
    until("a reload", || server.status().reload_failure.is_some_and(|error| error.to_string().contains(ADDRESS)));
    assert!(server.status().certificate.covers(ADDRESS));
}

#[tokio::test]
#[ignore = "long: needs openssl"]
async fn an_rsa_root_and_an_intermediate_from_openssl_can_issue() {
    let folder = tempfile::tempdir().unwrap();
    let script = "set -e
        openssl genrsa -traditional -out root.key 2048
        openssl req -x509 -key root.key -subj /OU=Bank/OU=PKI/CN=Root -days 9 \
            -addext keyUsage=critical,keyCertSign -out ca.pem
        openssl ecparam -name prime256v1 -genkey -out sub.key
        openssl req -x509 -key sub.key -subj /DC=example/DC=bank/OU=IT/OU=PKI+CN=Sub -days 2 \\
            -addext keyUsage=critical,keyCertSign -CA ca.pem -CAkey root.key -out sub.pem
        cat ca.pem sub.pem > bundle.pem";
    let run = |script| {
        let done = Command::new("sh").args(["-c", script]).current_dir(&folder).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    };
    run(script);
    let (files, path) = (files_in(folder.path()), |name| folder.path().join(name));
    let root = Authority::load(&files.ca_file, &path("root.key")).unwrap();
    let intermediate = Authority::load(&path("bundle.pem"), &path("sub.key")).unwrap();
    assert_fails(Authority::load(&files.ca_file, &path("sub.key")), "belongs to no certificate");

    issue(&intermediate, &node(1)).write(&files.cert_file, &files.key_file).unwrap();
    let server = NodeTls::load(&files, node(1)).unwrap();
    assert_eq!(server.status().authority.subject, intermediate.info().subject);
    let (served, _) = visit(&server, Listener::Clients, &client(&root, Some(&issue(&root, &alice())))).await;
    assert_eq!(served.unwrap().unwrap().identity, alice());

    // The intermediate's bundle satisfies OpenSSL, and still does not let the root issue identities.
    write_public(&files.ca_file, intermediate.cert_pem().as_bytes()).unwrap();
    run("openssl verify -x509_strict -purpose sslserver -CAfile ca.pem cert.pem");
    let server = NodeTls::load(&files, node(1)).unwrap();
    let seen = async |ca| visit(&server, Listener::Clients, &client(&intermediate, Some(&issue(ca, &alice())))).await.0;
    assert_eq!(seen(&intermediate).await.unwrap().unwrap().identity, alice());
    assert_fails(seen(&root).await, "not signed by a trusted CA");

    let reloaded = Authority::load(&files.ca_file, &path("sub.key")).unwrap();
    assert_eq!((reloaded.cert_pem(), reloaded.missing_issuer()), (intermediate.cert_pem(), None));
    let alone = Authority::load(&path("sub.pem"), &path("sub.key")).unwrap();
    assert_eq!(alone.missing_issuer(), Some(root.info().subject.as_str()));
}
