//! The layer in front of a stub service, with every kind of credentials.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{Engine, BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use bytes::Bytes;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use quorate_proto::access::{AclRule, PolicyChange, Resource, ResourcePattern, Right};
use quorate_proto::ids::{ClusterId, NodeId};
use quorate_proto::refusal::Reason;
use quorate_proto::status;
use quorate_tls::{Identity, NoIdentity, PeerCertificate};
use serde_json::json;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::Status;
use tower::{Layer, ServiceExt};

use super::*;

const CLUSTER: ClusterId = ClusterId(1);
const PASSWORD: &str = "correct horse";
const HOUR: Duration = Duration::from_secs(3_600);

fn requirement(path: &str) -> Option<Requirement> {
    match path {
        "/t/Session" => Some(Requirement::Node),
        "/t/Drain" => Some(Requirement::Cluster(Right::Operate)),
        "/t/WhoAmI" => Some(Requirement::Authenticated),
        "/t/Subscribe" => Some(Requirement::Revocable),
        _ => Requirement::of_standard_service(path),
    }
}

fn consume_orders(subject: &str) -> Vec<AclRule> {
    vec![AclRule::new(subject.parse().unwrap(), Right::Consume, ResourcePattern::topic("orders").unwrap()).unwrap()]
}

fn connection(identity: Option<Identity>) -> ConnectionInfo {
    connection_until(identity, SystemTime::now() + HOUR)
}

fn connection_until(identity: Option<Identity>, not_after: SystemTime) -> ConnectionInfo {
    let certificate = identity.map(|identity| PeerCertificate { identity, not_before: UNIX_EPOCH, not_after });
    ConnectionInfo::tls("10.0.0.1:4000".parse().unwrap(), certificate.ok_or(NoIdentity::NoCertificate))
}

fn user(name: &str) -> ConnectionInfo {
    connection(Some(Identity::user(CLUSTER, name).unwrap()))
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}")))
}

/// A secure process in which `alice` has a password and may consume `orders`.
struct Server {
    security: Security,
    policy: AccessPolicy,
}

impl Server {
    fn new(jwt: &JwtSettings) -> Self {
        let mut server = Self { security: Security::new(true, jwt).unwrap(), policy: AccessPolicy::default() };
        server.change(&PolicyChange::CreateUser {
            user: "alice".parse().unwrap(),
            verifiers: derive_verifiers(PASSWORD, [1; 32]),
        });
        server.change(&PolicyChange::Grant(consume_orders("alice")));
        server
    }

    fn change(&mut self, change: &PolicyChange) {
        self.policy.apply(change, self.policy.version().next()).unwrap();
        self.security.set_policy(Arc::new(self.policy.clone()));
    }

    /// `Subscribe` needs `consume` on `orders`. Every response names its caller, and its body never ends.
    async fn call(&self, path: &str, from: &ConnectionInfo, authorization: &str) -> Result<(String, Body), Refusal> {
        let handler = tower::service_fn(async |request: Request<Body>| {
            assert!(!request.headers().contains_key("authorization"));
            let access = request.extensions().get::<Access>();
            if request.uri().path() == "/t/Subscribe" {
                if let Err(refusal) = access.unwrap().require(Right::Consume, Resource::Topic("orders")) {
                    return Ok(status::status(refusal).into_http());
                }
            }
            let caller = access.map(|access| access.principal().to_string()).unwrap_or_default();
            let body = StreamBody::new(futures::stream::pending::<Result<Frame<Bytes>, Status>>());
            Ok::<_, Infallible>(Response::builder().header("caller", caller).body(Body::new(body)).unwrap())
        });
        let mut request = Request::builder().uri(path).extension(from.clone());
        if !authorization.is_empty() {
            request = request.header("authorization", authorization);
        }
        let service = self.security.layer(requirement).layer(handler);
        let (head, body) = service.oneshot(request.body(Body::empty()).unwrap()).await.unwrap().into_parts();
        match Status::from_header_map(&head.headers) {
            None => Ok((head.headers["caller"].to_str().unwrap().to_owned(), body)),
            Some(refused) => Err(status::refusal(&refused).unwrap_or(Refusal::new(Reason::Unknown, "", "", ""))),
        }
    }

    async fn caller(&self, path: &str, from: &ConnectionInfo, authorization: &str) -> Result<String, Reason> {
        self.call(path, from, authorization).await.map(|(caller, _)| caller).map_err(|refusal| refusal.reason)
    }
}

async fn end_of(mut stream: Body) -> Reason {
    let frame = tokio::time::timeout(Duration::from_secs(30), stream.frame()).await.expect("the stream ends");
    let trailers = frame.unwrap().unwrap().into_trailers().unwrap();
    status::refusal(&Status::from_header_map(&trailers).unwrap()).unwrap().reason
}

fn is_open(stream: &mut Body) -> bool {
    futures::FutureExt::now_or_never(stream.frame()).is_none()
}

#[tokio::test]
async fn each_call_needs_its_own_kind_of_caller() {
    let server = Server::new(&JwtSettings::default());
    let (stranger, alice, node) =
        (connection(None), user("alice"), connection(Some(Identity::node(CLUSTER, NodeId(1)))));
    let observer = connection(Some(Identity::observer(CLUSTER, NodeId(1))));
    for (path, from, expected) in [
        ("/grpc.health.v1.Health/Check", &stranger, Ok("")),
        ("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", &stranger, Err(Reason::Unauthenticated)),
        ("/t/WhoAmI", &stranger, Err(Reason::Unauthenticated)),
        ("/t/WhoAmI", &alice, Ok("alice")),
        ("/t/WhoAmI", &node, Err(Reason::Forbidden)),
        ("/t/Drain", &alice, Err(Reason::Forbidden)),
        ("/t/Subscribe", &user("bob"), Err(Reason::Forbidden)),
        ("/t/Session", &node, Ok("")),
        ("/t/Session", &observer, Err(Reason::Forbidden)),
        ("/t/Session", &alice, Err(Reason::Forbidden)),
        ("/t/Session", &stranger, Err(Reason::Unauthenticated)),
        ("/t/Unlisted", &alice, Err(Reason::Unknown)),
    ] {
        assert_eq!(server.caller(path, from, "").await, expected.map(str::to_owned), "{path} {from:?}");
    }
    assert_eq!(server.caller("/t/WhoAmI", &user("bob"), &basic("alice", PASSWORD)).await.unwrap(), "alice");
    assert_eq!(server.caller("/t/WhoAmI", &alice, "Basic ?").await, Err(Reason::Unauthenticated), "no fallback");
}

#[tokio::test]
async fn without_a_policy_only_a_valid_recovery_certificate_works() {
    let server =
        Server { security: Security::new(true, &JwtSettings::default()).unwrap(), policy: AccessPolicy::default() };
    let recovery = Some(Identity::recovery(CLUSTER, "ops").unwrap());
    assert_eq!(server.caller("/t/WhoAmI", &user("alice"), "").await, Err(Reason::Busy));
    assert_eq!(server.caller("/t/Drain", &connection(recovery.clone()), "").await.unwrap(), "recovery:ops");
    let expired = connection_until(recovery, SystemTime::now());
    assert_eq!(server.caller("/t/Drain", &expired, "").await, Err(Reason::Unauthenticated));
}

#[tokio::test]
async fn a_plaintext_cluster_lets_anonymous_callers_do_anything() {
    let server = Server { security: Security::default(), policy: AccessPolicy::default() };
    let from = ConnectionInfo::plaintext("10.0.0.1:4000".parse().unwrap());
    assert_eq!(server.caller("/t/Drain", &from, &basic("admin", "x")).await.unwrap(), "anonymous@10.0.0.1");
}

#[tokio::test]
async fn a_revocation_or_a_new_password_ends_open_streams() {
    let mut server = Server::new(&JwtSettings::default());
    let (with_password, header) = (connection(None), basic("alice", PASSWORD));
    let mut by_certificate = server.call("/t/Subscribe", &user("alice"), "").await.unwrap().1;
    let mut by_password = server.call("/t/Subscribe", &with_password, &header).await.unwrap().1;
    server.change(&PolicyChange::Grant(consume_orders("bob")));
    assert!(is_open(&mut by_certificate) && is_open(&mut by_password));

    let verifiers = derive_verifiers("another password", [2; 32]);
    server.change(&PolicyChange::SetPassword { user: "alice".parse().unwrap(), verifiers, replaces: None });
    assert_eq!(end_of(by_password).await, Reason::Unauthenticated);
    assert_eq!(server.caller("/t/WhoAmI", &with_password, &header).await, Err(Reason::Unauthenticated));
    assert!(is_open(&mut by_certificate));
    server.change(&PolicyChange::Revoke(consume_orders("alice")));
    assert_eq!(end_of(by_certificate).await, Reason::Forbidden);
}

#[tokio::test]
async fn failed_logins_are_throttled_and_reported_without_the_password() {
    let server = Server::new(&JwtSettings::default());
    let mut denials = server.security.take_denials().unwrap();
    let log_in =
        async |user: &str, password: &str| server.call("/t/WhoAmI", &connection(None), &basic(user, password)).await;
    let unknown_user = log_in("mallory", "guess-guess").await.unwrap_err();
    let logged_in = connection(None);
    server.caller("/t/WhoAmI", &logged_in, &basic("alice", PASSWORD)).await.unwrap();
    assert_eq!(log_in("alice", "guess-guess").await.unwrap_err().message, unknown_user.message);
    for _ in 0..20 {
        log_in("alice", "guess-guess").await.unwrap_err();
    }
    assert!(log_in("alice", PASSWORD).await.unwrap_err().retry_after.is_some(), "not even a right guess is confirmed");
    assert!(server.caller("/t/WhoAmI", &logged_in, &basic("alice", PASSWORD)).await.is_ok());
    assert!(log_in("carol", "guess-guess").await.unwrap_err().retry_after.is_none(), "other users are not locked out");

    let reported: Vec<_> = std::iter::from_fn(|| denials.try_recv().ok()).collect();
    assert_eq!(reported.iter().map(|denial| 1 + denial.suppressed).sum::<u64>(), 24);
    assert!(reported.len() < 20 && reported[0].principal == "mallory");
    assert!(!format!("{reported:?}").contains("guess"));
}

/// Signs tokens with Ed25519.
struct Issuer {
    key: Ed25519KeyPair,
}

impl Issuer {
    fn new() -> Self {
        Self { key: Ed25519KeyPair::generate().unwrap() }
    }

    fn jwks(&self) -> String {
        let x = BASE64_URL_SAFE_NO_PAD.encode(self.key.public_key());
        let secret = json!({"kty": "oct", "k": BASE64_URL_SAFE_NO_PAD.encode([7; 32])});
        json!({"keys": [{"kty": "future"}, secret, {"kty": "OKP", "crv": "Ed25519", "x": x, "kid": "1"}]}).to_string()
    }

    /// A header with a valid token for `svc`, but for `changes`. A null removes a claim.
    fn bearer(&self, changes: &serde_json::Value) -> String {
        let message = unsigned_token("EdDSA", changes);
        format!("Bearer {message}.{}", BASE64_URL_SAFE_NO_PAD.encode(self.key.sign(message.as_bytes())))
    }
}

fn in_seconds(seconds: i64) -> i64 {
    i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()).unwrap() + seconds
}

fn unsigned_token(algorithm: &str, changes: &serde_json::Value) -> String {
    let mut claims = json!({"iss": "https://id", "aud": "quorate", "sub": "svc", "exp": in_seconds(600)});
    let all = claims.as_object_mut().unwrap();
    all.extend(changes.as_object().unwrap().clone());
    all.retain(|_, value| !value.is_null());
    [json!({"alg": algorithm}), claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string())).join(".")
}

fn with_issuer(issuer: &Issuer) -> (Server, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, issuer.jwks()).unwrap();
    let (issuer, audience, jwks_file) = ("https://id".into(), "quorate".into(), Some(file.path().to_owned()));
    (Server::new(&JwtSettings { issuer, audience, jwks_file, ..JwtSettings::default() }), file)
}

#[tokio::test]
async fn only_a_current_token_of_the_issuer_is_accepted() {
    let issuer = Issuer::new();
    let (server, _file) = with_issuer(&issuer);
    let log_in = async |header: &str| server.caller("/t/WhoAmI", &connection(None), header).await;
    assert_eq!(log_in(&issuer.bearer(&json!({"sub": "admin"}))).await.unwrap(), "jwt:admin");
    let message = unsigned_token("HS256", &json!({}));
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, &[7; 32]);
    let mac = BASE64_URL_SAFE_NO_PAD.encode(aws_lc_rs::hmac::sign(&key, message.as_bytes()));
    let forged = [
        Issuer::new().bearer(&json!({})),
        format!("Bearer {}.", unsigned_token("none", &json!({}))),
        format!("Bearer {message}.{mac}"),
    ];
    let invalid = [
        json!({"iss": "https://other"}),
        json!({"iss": null}),
        json!({"aud": "other"}),
        json!({"aud": null}),
        json!({"exp": in_seconds(-5)}),
        json!({"exp": null}),
        json!({"nbf": in_seconds(300)}),
        json!({"sub": ""}),
        json!({"sub": "a*"}),
    ];
    for (case, header) in forged.into_iter().chain(invalid.iter().map(|changes| issuer.bearer(changes))).enumerate() {
        assert_eq!(log_in(&header).await, Err(Reason::Unauthenticated), "case {case}");
    }
}

#[tokio::test]
async fn a_stream_ends_with_its_token_and_new_keys_replace_the_old() {
    let (old, new) = (Issuer::new(), Issuer::new());
    let (mut server, file) = with_issuer(&old);
    server.change(&PolicyChange::Grant(consume_orders("jwt:svc")));
    let (from, header) = (connection(None), old.bearer(&json!({})));
    let stream = server.call("/t/Subscribe", &from, &old.bearer(&json!({"exp": in_seconds(3)}))).await.unwrap().1;
    std::fs::write(&file, "broken").unwrap();
    assert_eq!(end_of(stream).await, Reason::Unauthenticated);
    assert!(server.caller("/t/WhoAmI", &from, &header).await.is_ok(), "a broken file keeps the previous keys");

    let stream = server.call("/t/Subscribe", &from, &header).await.unwrap().1;
    std::fs::write(&file, new.jwks()).unwrap();
    assert_eq!(end_of(stream).await, Reason::Unauthenticated, "its key was withdrawn");
    quorate_testing::eventually("a refusal", async || server.caller("/t/WhoAmI", &from, &header).await.is_err()).await;
    assert!(server.caller("/t/WhoAmI", &from, &new.bearer(&json!({}))).await.is_ok());
}

#[test]
fn only_a_user_name_or_a_name_with_the_prefix_of_tokens_can_authenticate() {
    let check = |prefix: &str, name: &str| {
        let settings = JwtSettings { principal_prefix: prefix.to_owned(), ..JwtSettings::default() };
        settings.check_can_authenticate(&name.parse().unwrap()).is_ok()
    };
    for (prefix, name) in [("jwt:", "alice"), ("jwt:", "jwt:auth0|7"), ("", "auth0|7"), ("User:", "User:alice")] {
        assert!(check(prefix, name), "{name}");
    }
    for name in ["User:alice", "user:alice", "Group:ops", "CN=alice,O=Bank", "alice,bob", "JWT:bob", "jwt:"] {
        assert!(!check("jwt:", name), "{name}");
    }
    assert!(!check("", "User:alice") && !check("sso:", "jwt:bob"));
}
