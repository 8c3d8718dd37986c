//! The SDK and the CLI with each kind of credentials, with minimal rights, and when they lose them.
//!
//! Each case grants its rights before it creates its topic. A node that leads the topic then has the rules.

#![allow(clippy::unwrap_used)]

use std::future::Future;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
use futures::FutureExt;
use quorate_chaos::cluster::Cluster;
use quorate_client::admin::{AclRule, AuthMethod, ResourcePattern, Right, TopicSpec};
use quorate_client::{
    Client, ConnectError, ConnectErrorKind, Credentials, GroupConsumer, GroupEvent, KeyOutcome, Producer, Reason,
    Receipt, Record, Refusal, SecurityConfig, SendError, StartAt, TlsConnector,
};
use quorate_ops::dev_layout::NODES;
use quorate_proto::ids::ClusterId;
use serde_json::json;

use super::fixture::{separate, shared, User};
use crate::common::{binary, eventually, pipe, quorate, runtime, until, CommandOutput};

/// Longest wait for one step, on a loaded machine.
const LIMIT: Duration = Duration::from_secs(60);
const PASSWORD: &str = "correct horse";

async fn within<T>(step: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, step).await.expect("the step ends in time")
}

fn on_topic(principal: &str, right: Right, topic: &str) -> AclRule {
    AclRule::new(principal.parse().unwrap(), right, ResourcePattern::topic(topic).unwrap()).unwrap()
}

fn on_group(principal: &str, group: &str) -> AclRule {
    AclRule::new(principal.parse().unwrap(), Right::Consume, ResourcePattern::group(group).unwrap()).unwrap()
}

/// The rights to publish to a topic, and to consume it in a group of the same name.
fn all_rules(principal: &str, name: &str) -> [AclRule; 3] {
    [on_topic(principal, Right::Publish, name), on_topic(principal, Right::Consume, name), on_group(principal, name)]
}

async fn prepare(cluster: &Cluster, rules: &[AclRule], topic: &str) -> quorate_client::Admin {
    let admin = cluster.client().await.unwrap().admin().timeout(LIMIT);
    admin.grant(rules).await.unwrap();
    admin.create_topic(TopicSpec::new(topic)).await.unwrap();
    admin
}

async fn connect(cluster: &Cluster, credentials: Credentials) -> Result<Client, ConnectError> {
    let tls = TlsConnector::from_files(&cluster.files().ca().join("ca.pem"), None).unwrap();
    let builder = Client::builder().observers(cluster.observers()).connect_timeout(LIMIT);
    builder.security(SecurityConfig::new(tls, credentials)).build().await
}

#[track_caller]
fn login_refusal(connected: Result<Client, ConnectError>) -> Refusal {
    match connected.expect_err("the login fails").kind {
        ConnectErrorKind::Refused(refusal) if refusal.reason == Reason::Unauthenticated => refusal,
        other => panic!("{other:?}"),
    }
}

async fn producer(client: &Client, topic: &str) -> Producer {
    client.producer(topic).delivery_timeout(LIMIT).build().await.unwrap()
}

async fn publish(producer: &Producer) -> Result<Receipt, SendError> {
    producer.send(Record::new("payment")).await?.await
}

async fn join(client: &Client, name: &str) -> Result<GroupConsumer, Refusal> {
    client.consumer(name).group(name).start_at(StartAt::Earliest).build().await
}

#[track_caller]
fn assert_lacks(refusal: &Refusal, principal: &str, right: &str) {
    let names_both = refusal.message.contains(&format!("{principal} lacks the right `{right}`"));
    assert!(refusal.reason == Reason::Forbidden && names_both, "{refusal}");
}

/// A `quorate` command that trusts the cluster's CA, and has no credentials.
fn command(cluster: &Cluster, args: &str) -> Command {
    let mut command = cluster.command();
    command.env_remove("QUORATE_PROFILE").env("XDG_CONFIG_HOME", "/nonexistent").args(args.split(' '));
    command.env("QUORATE_CA_FILE", cluster.files().ca().join("ca.pem"));
    command
}

fn run(command: &mut Command) -> CommandOutput {
    command.output().expect("the binary runs").into()
}

fn as_admin(cluster: &Cluster, args: &str) -> CommandOutput {
    quorate(cluster, &args.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_fails(output: &CommandOutput, code: i32, text: &str) {
    assert!(output.code() == code && output.stderr.contains(text), "{}: {}", output.code(), output.stderr);
}

#[test]
fn minimal_rights_suffice_and_a_refusal_names_the_missing_one() {
    let (cluster, name) = (shared(), "minimal");
    let (writer, reader) = (User::new(cluster, "min-writer"), User::new(cluster, "min-reader"));
    runtime().block_on(async {
        let [_, consume, member] = all_rules("min-reader", name);
        let rules = [on_topic("min-writer", Right::Publish, name), consume, member];
        let admin = prepare(cluster, &rules, name).await;
        let (writer, reader) = (writer.client().await, reader.client().await);
        let producer = producer(&writer, name).await;
        producer.send(Record::new("payment").idempotency_key("k")).await.unwrap().await.unwrap();
        assert!(matches!(producer.resolve(None, "k").await, Ok(KeyOutcome::Committed { .. })));

        let mut member = join(&reader, name).await.unwrap();
        within(within(member.next()).await.unwrap().unwrap().dead_letter("unknown account")).await.unwrap();
        eventually("the dead letter", async || {
            admin.dead_letters(name).await.is_ok_and(|queue| queue.ids().count() == 1)
        })
        .await;
        member.close().await.unwrap();

        let refused = publish(&self::producer(&reader, name).await).await.unwrap_err();
        assert!(refused.is_definite());
        assert_lacks(refused.refusal(), "min-reader", "publish");
        let mut consumer = writer.consumer(name).build().await.unwrap();
        assert_lacks(&within(consumer.next()).await.unwrap().unwrap_err(), "min-writer", "consume");
        assert_lacks(&reader.consumer(name).group("other").build().await.unwrap_err(), "min-reader", "consume");
        // A hidden topic and a missing one look the same.
        for topic in ["orders", "no-such-topic"] {
            assert_lacks(&writer.producer(topic).build().await.unwrap_err(), "min-writer", "publish");
        }
        assert_lacks(&writer.admin().list_users().await.unwrap_err(), "min-writer", "admin");
    });
    let mut produce = cluster.command();
    pipe(produce.env("QUORATE_PROFILE", &writer.profile).args(["produce", name]), b"row\n").ok();
    reader.quorate(&["consume", name, "--group", name, "--count", "1"]).ok();
    assert_fails(&reader.quorate(&["topic", "describe", "orders"]), 1, "acl grant min-reader describe --topic");
}

#[test]
fn a_revocation_ends_an_open_producer_consumer_and_group_member() {
    let (cluster, name) = (shared(), "revoked");
    let user = User::new(cluster, name);
    runtime().block_on(async {
        let rules = all_rules(name, name);
        let admin = prepare(cluster, &rules, name).await;
        let client = user.client().await;
        let (producer, mut member) = (producer(&client, name).await, join(&client, name).await.unwrap());
        let mut consumer = client.consumer(name).build().await.unwrap();
        publish(&producer).await.unwrap();
        within(consumer.next()).await.unwrap().unwrap();
        within(member.next()).await.unwrap().unwrap().ack().await.unwrap();

        let started = Instant::now();
        let mut committed = 1;
        let publishing = async {
            loop {
                match publish(&producer).await {
                    Ok(_) => committed += 1,
                    Err(error) => return (error, started.elapsed()),
                }
            }
        };
        let consuming = async {
            loop {
                if let Err(refusal) = consumer.next().await.unwrap() {
                    return (refusal, started.elapsed());
                }
            }
        };
        let receiving = async {
            loop {
                match member.next().await.unwrap() {
                    Ok(delivery) => drop(delivery.ack()),
                    Err(refusal) => return (refusal, started.elapsed()),
                }
            }
        };
        let (revoked, published, consumed, received) =
            within(async { tokio::join!(admin.revoke(&rules), publishing, consuming, receiving) }).await;
        revoked.unwrap();
        println!("ended after: producer {:?}, consumer {:?}, member {:?}", published.1, consumed.1, received.1);
        assert_lacks(published.0.refusal(), name, "publish");
        assert_lacks(&consumed.0, name, "consume");
        assert_lacks(&received.0, name, "consume");
        assert!(within(consumer.next()).await.is_none() && within(member.next()).await.is_none());
        assert_lacks(publish(&producer).await.unwrap_err().refusal(), name, "publish");

        let client = cluster.client().await.unwrap();
        let end = client.list_offset(name, quorate_client::PartitionNo(0), StartAt::Latest).await.unwrap().get();
        assert!(end == committed || (end == committed + 1 && published.0.maybe_applied()), "{end}, {committed}");
    });
}

#[test]
fn a_named_producer_belongs_to_its_principal() {
    let (cluster, name) = (shared(), "owned");
    let (owner, other) = (User::new(cluster, "owner"), User::new(cluster, "usurper"));
    runtime().block_on(async {
        prepare(cluster, &["owner", "usurper"].map(|user| on_topic(user, Right::Publish, name)), name).await;
        let named = async |user: &User<'_>| user.client().await.producer(name).name("gateway")?.build().await;
        let first = named(&owner).await.unwrap();
        publish(&first).await.unwrap();
        assert_eq!(named(&other).await.unwrap_err().reason, Reason::Forbidden);
        publish(&first).await.expect("the owner is not fenced");
        publish(&named(&owner).await.unwrap()).await.expect("the owner can take its name over");
    });
}

#[test]
fn a_password_works_until_it_is_changed() {
    let (cluster, name) = (shared(), "changing");
    pipe(cluster.command().args(["user", "create", name, "--password-stdin"]), b"correct horse\n").ok();
    let as_user = |args: &str, password: &str| {
        let mut command = command(cluster, args);
        command.args(["--user", name]).env("QUORATE_PASSWORD", password);
        command
    };
    runtime().block_on(async {
        prepare(cluster, &all_rules(name, name), name).await;
        let client = connect(cluster, Credentials::password(name, PASSWORD)).await.unwrap();
        let (producer, mut consumer) = (producer(&client, name).await, client.consumer(name).build().await.unwrap());
        publish(&producer).await.unwrap();
        within(consumer.next()).await.unwrap().unwrap();
        let wrong = client.admin().change_own_password("a wrong guess", "another password").await;
        assert_eq!(wrong.unwrap_err().reason, Reason::Unauthenticated);
        assert_eq!(client.admin().who_am_i().await.expect("the login is still valid").method, AuthMethod::Password);

        let changed = run(&mut as_user("user passwd --generate --output json", PASSWORD)).ok().json();
        assert_eq!(within(consumer.next()).await.unwrap().unwrap_err().reason, Reason::Unauthenticated);
        assert_eq!(within(publish(&producer)).await.unwrap_err().reason(), Reason::Unauthenticated);
        // More calls than the servers allow failures. They must not lock out the new password.
        for _ in 0..20 {
            assert_eq!(client.admin().who_am_i().await.unwrap_err().retry_after, None);
        }
        let caller = run(&mut as_user("whoami --output json", changed["password"].as_str().unwrap())).ok().json();
        assert_eq!((&caller["principal"], &caller["method"]), (&json!(name), &json!("password")));
    });
    assert_fails(&run(&mut as_user("whoami", PASSWORD)), 1, "UNAUTHENTICATED");
    assert_fails(&run(&mut as_user("whoami", "")), 2, "--password-file");
}

#[test]
fn failed_logins_are_throttled_and_each_client_causes_one() {
    let cluster = shared();
    runtime().block_on(within(async {
        let mut failures = 0;
        while login_refusal(connect(cluster, Credentials::password("guessed", PASSWORD)).await).retry_after.is_none() {
            failures += 1;
        }
        assert!(failures >= 5, "throttled after {failures} clients");
    }));
}

#[test]
fn a_mismatch_of_the_tls_settings_is_explained() {
    let cluster = shared();
    let other_ca = quorate_tls::issue::Authority::create(ClusterId(1), LIMIT).unwrap();
    let untrusting = TlsConnector::from_pem(other_ca.cert_pem().as_bytes(), None).unwrap();
    let cases = [
        (SecurityConfig::default(), "the server uses TLS"),
        (SecurityConfig::new(untrusting, Credentials::none()), "not signed by a trusted CA"),
    ];
    runtime().block_on(within(async {
        for (security, text) in cases {
            let builder = Client::builder().observers(cluster.observers()).connect_timeout(2 * LIMIT);
            let error = builder.security(security).build().await.unwrap_err();
            assert!(error.kind == ConnectErrorKind::Tls && error.to_string().contains(text), "{error}");
        }
    }));
    assert_fails(&run(&mut command(cluster, "whoami")), 1, "the call has no credentials");
    assert_fails(&run(command(cluster, "whoami").env_remove("QUORATE_CA_FILE")), 1, "--ca-file");
    let mut plaintext_token = command(cluster, "whoami");
    assert_fails(
        &run(plaintext_token.env_remove("QUORATE_CA_FILE").env("QUORATE_TOKEN", "t")),
        2,
        "only sent over TLS",
    );
}

#[test]
fn profiles_roles_and_rules_are_managed_from_the_command_line() {
    let (cluster, home) = (shared(), tempfile::tempdir().unwrap());
    let user = User::new(cluster, "profiled");
    let cli = |args: &str| {
        let mut command = Command::new(binary());
        run(command.env_clear().env("XDG_CONFIG_HOME", home.path()).args(args.split(' ')).args(["--output", "json"]))
    };
    cli(&format!("profile import {} --name root", cluster.files().admin_profile().display())).ok();
    let (observers, folder) = (cluster.observers().join(","), user.profile.parent().unwrap().display());
    let files = format!("--ca-file {folder}/ca.pem --cert-file {folder}/cert.pem --key-file {folder}/key.pem");
    assert_eq!(cli(&format!("profile create own --observers {observers} {files}")).ok().json()["current"], "root");

    assert_eq!(cli("acl check profiled consume --topic fees").code(), 1);
    cli("acl grant role:auditors consume,describe --topic fee*").ok();
    cli("role add auditors profiled").ok();
    let checked = cli("acl check profiled consume --topic fees").ok().json();
    assert_eq!(checked["checks"][0]["rule"]["resource"], json!({"kind": "topic", "name": "default/fee*"}));
    assert_eq!(cli("acl list profiled").ok().json()["rules"].as_array().unwrap().len(), 2);
    assert_fails(&cli("acl grant profiled publish --cluster"), 2, "publish");

    cli("profile use own").ok();
    assert_eq!(cli("whoami").ok().json()["roles"], json!(["auditors"]));
    assert_fails(&cli("role remove auditors profiled"), 1, "profiled lacks the right `admin`");
    cli("role remove auditors profiled --profile root").ok();
    assert_eq!(cli("role list").ok().json()["roles"], json!([]));
}

/// An identity provider.
pub struct Issuer(Ed25519KeyPair);

impl Issuer {
    pub fn generate() -> Self {
        Self(Ed25519KeyPair::generate().unwrap())
    }

    /// Restarts the cluster with this issuer in its configuration.
    pub fn configure(&self, cluster: &mut Cluster) {
        let x = BASE64_URL_SAFE_NO_PAD.encode(self.0.public_key());
        let keys = cluster.files().root.join("jwks.json");
        std::fs::write(&keys, json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "x": x}]}).to_string()).unwrap();
        cluster.kill_all();
        for id in 1..=NODES {
            for (kind, name) in [("observer", "observer"), ("server", "node")] {
                let path = cluster.files().config(&format!("{name}-{id}"));
                let table = format!("[jwt]\nissuer = 'https://id'\naudience = 'quorate'\njwks_file = {keys:?}\n");
                std::fs::write(&path, format!("{}\n{table}", std::fs::read_to_string(&path).unwrap())).unwrap();
                cluster.start_process(kind, id).unwrap();
            }
        }
        until("a leader", || {
            let described = as_admin(cluster, "partition describe orders/0 --output json");
            (described.code() == 0 && !described.json()["leader"].is_null()).then_some(())
        });
    }

    /// A token for `svc` that expires after `life`.
    pub fn token(&self, life: Duration) -> String {
        let expires = (SystemTime::now() + life).duration_since(UNIX_EPOCH).unwrap().as_secs_f64();
        let claims = json!({"iss": "https://id", "aud": "quorate", "sub": "svc", "exp": expires});
        let message = [json!({"alg": "EdDSA"}), claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
        let message = message.join(".");
        format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(self.0.sign(message.as_bytes())))
    }
}

/// These cases change the cluster's configuration and its admins, so they have their own cluster.
#[test]
fn tokens_are_renewed_without_an_error_and_the_ca_key_recovers_a_lost_admin() {
    let (mut cluster, issuer) = (separate(), Issuer::generate());
    issuer.configure(&mut cluster);
    let file = cluster.files().root.join("token");
    runtime().block_on(streams_outlive_their_token(&cluster, &issuer, &file));
    let from_file = run(command(&cluster, "whoami --output json --token-file").arg(&file)).ok().json();
    assert_eq!((&from_file["principal"], &from_file["method"]), (&json!("jwt:svc"), &json!("jwt")));
    assert_fails(&run(command(&cluster, "whoami").env("QUORATE_TOKEN", issuer.token(Duration::ZERO))), 1, "expired");

    for change in ["acl revoke admin admin --cluster", "user delete admin"] {
        assert_fails(&as_admin(&cluster, change), 1, "REFUSED_UNSAFE");
    }
    // Nobody has credentials for the only admin that remains.
    as_admin(&cluster, "acl grant lost admin --cluster").ok();
    as_admin(&cluster, "user delete admin").ok();
    assert_fails(&as_admin(&cluster, "user list"), 1, "admin lacks the right `admin`");
    let (ca, out) = (cluster.files().ca(), cluster.files().root.join("recovery"));
    let issue = format!("cert issue --ca {} --recovery carol --out {}", ca.display(), out.display());
    run(command(&cluster, &issue).env("QUORATE_USER", "ignored")).ok();
    as_admin(&cluster, &format!("acl grant admin admin --cluster --profile {}/profile.toml", out.display())).ok();
    as_admin(&cluster, "user list").ok();
}

async fn streams_outlive_their_token(cluster: &Cluster, issuer: &Issuer, file: &Path) {
    let name = "tokens";
    prepare(cluster, &all_rules("jwt:svc", name), name).await;
    let forger = Issuer::generate();
    let forged = Credentials::token_provider(move || std::future::ready(Ok(forger.token(LIMIT))));
    assert!(login_refusal(connect(cluster, forged).await).message.contains("signature"));

    // Start again with a longer life if the machine is too slow to open the streams before the token expires.
    let mut life = Duration::from_secs(1);
    let (producer, mut consumer, mut member, mut fixed) = loop {
        life *= 2;
        assert!(life < LIMIT, "the streams could not be opened");
        let token = issuer.token(life);
        std::fs::write(file, &token).unwrap();
        let open = async {
            let client = connect(cluster, Credentials::token_file(file)).await.ok()?;
            let producer = client.producer(name).delivery_timeout(LIMIT).build().await.ok()?;
            let mut member = join(&client, name).await.ok()?;
            let last = publish(&producer).await.ok()?.offset?;
            loop {
                let delivery = member.next().await?.ok()?;
                let offset = delivery.offset;
                delivery.ack().await.ok()?;
                if offset == last {
                    break;
                }
            }
            let idle = |client: &Client| client.consumer(name).start_at(StartAt::Latest).build();
            let fixed = idle(&connect(cluster, Credentials::token(&token)).await.ok()?).await.ok()?;
            Some((producer, idle(&client).await.ok()?, member, fixed))
        };
        if let Ok(Some(opened)) = tokio::time::timeout(life - life / 10, open).await {
            break opened;
        }
    };
    std::fs::write(file, issuer.token(10 * LIMIT)).unwrap();
    let (mut events, epoch) = (member.handle().events(), member.handle().status()[0].epoch);
    // Keep batches in flight until the client with the fixed token shows that the first token has expired.
    let expired = loop {
        publish(&producer).await.unwrap();
        if let Some(Some(Err(refusal))) = fixed.next().now_or_never() {
            break refusal;
        }
        std::iter::from_fn(|| member.next().now_or_never()).for_each(|next| drop(next.unwrap().unwrap().ack()));
    };
    assert_eq!(expired.reason, Reason::Unauthenticated);
    // The commit of a record from after the expiry fails if the member has lost its partition.
    let last = publish(&producer).await.unwrap().offset.unwrap();
    while within(consumer.next()).await.unwrap().unwrap().offset < last {}
    loop {
        let delivery = within(member.next()).await.unwrap().unwrap();
        let offset = delivery.offset;
        assert_eq!(delivery.epoch(), epoch);
        delivery.ack().await.unwrap();
        if offset == last {
            break;
        }
    }
    eventually("a new session", async || member.handle().session_error().is_none()).await;
    while let Some(Some(event)) = events.next().now_or_never() {
        assert!(!matches!(event, GroupEvent::Lost { .. } | GroupEvent::Revoking { .. }), "{event:?}");
    }
}
