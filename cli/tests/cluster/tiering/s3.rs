//! Tiered storage with a real S3 server.

use std::io::{BufRead, BufReader};
use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_chaos::cluster::store::{Proxy, ProxyMode};
use quorate_chaos::cluster::{Cluster, ClusterView, LaunchOptions};
use quorate_client::Reason;
use quorate_proto::v1::log_client::LogClient;
use quorate_proto::v1::{FetchRequest, Partition};
use serde_json::Value;

use super::fixture::*;
use super::seaweed::{Seaweed, KEY, SECRET};
use crate::common::{binary, runtime, until, CommandOutput};

type Environment = Vec<(&'static str, String)>;

fn s3_url(bucket: &str, server: SocketAddr) -> String {
    format!("s3://{bucket}/tests?endpoint=http://{server}&region=us-east-1")
}

fn keys(secret: &str) -> Environment {
    vec![("AWS_ACCESS_KEY_ID", KEY.to_owned()), ("AWS_SECRET_ACCESS_KEY", secret.to_owned())]
}

fn start(url: &str, mut environment: Environment) -> Cluster {
    let settings = [
        ("QUORATE_OBJECT_STORE_URL", url),
        ("QUORATE_UPLOAD_INTERVAL_S", "1"),
        // Each replica has its own timer for sealing, so only a size gives all of them the same segments.
        ("QUORATE_SEGMENT_BYTES", "65536"),
        ("QUORATE_MEMORY_TAIL_CACHE_BYTES", "1048576"),
    ];
    environment.extend(settings.map(|(name, value)| (name, value.to_owned())));
    Cluster::start_with(LaunchOptions { environment, ..binary().into() }, "never").unwrap_or_else(|e| panic!("{e}"))
}

/// Publishes 120 records, of which the first 100 end up only in the store.
fn write_history(cluster: &Cluster) {
    json(cluster, "topic create ledger --tiered --local-retention-bytes 1MiB");
    for offsets in [0..100, 100..120] {
        publish(cluster, offsets.clone());
        wait_for_upload(cluster, offsets.end, offsets.start);
    }
    until("every replica deletes its copies", || local_records(cluster).iter().all(|held| *held <= 20).then_some(()));
}

fn lint(cluster: &Cluster) -> Command {
    let mut command = cluster.command();
    command.args(["config", "lint", "server", "--config"]).arg(cluster.files().config("node-1"));
    command
}

fn run(command: &mut Command) -> CommandOutput {
    command.output().expect("the binary runs").into()
}

#[test]
#[ignore = "long: starts an S3 server"]
fn a_history_is_uploaded_read_verified_recovered_and_expired() {
    let Some(s3) = Seaweed::start() else { return };
    let url = s3_url("history", s3.address());
    let old = start(&url, keys(SECRET));
    write_history(&old);
    assert_reads(&old, "--from earliest", 0..120);
    assert_eq!(json(&old, "verify ledger --remote")["partitions"][0]["to_offset"], 120);
    let recover = format!("topic recover ledger --from {url}");
    until("the last manifest", || {
        (json(&old, &format!("{recover} --dry-run"))["partition"][0]["end_offset"] == 120).then_some(())
    });
    drop(old);

    let new = start(&url, keys(SECRET));
    assert_eq!(json(&new, &recover)["partition"][0]["end_offset"], 120);
    assert_reads(&new, "--from earliest", 0..120);

    let first_segments =
        || s3.objects("tests").iter().filter(|path| path.contains(&format!("/segments/{:020}-", 0))).count();
    assert_eq!(first_segments(), 2, "each cluster has its own copy");
    let alter = "topic alter ledger --retention-bytes 1MiB";
    json(&new, &format!("{alter} --plan {}", failure(&new, alter).1["plan"].as_str().expect("a token")));
    until("retention deletes the new cluster's copy", || (first_segments() == 1).then_some(()));
    assert_reads(&new, "--from 110", 110..120);
    json(&new, "verify ledger --remote");
}

#[test]
#[ignore = "long: starts an S3 server"]
fn a_hanging_store_affects_only_remote_reads() {
    /// A step that waited for the store would take at least this long: the timeout of one request.
    const STORE_TIMEOUT: Duration = Duration::from_secs(20);
    let Some(s3) = Seaweed::start() else { return };
    let proxy = Proxy::start(vec![s3.address()]).expect("a port");
    let mut cluster = start(&s3_url("history", proxy.address()), keys(SECRET));
    write_history(&cluster);

    proxy.set(ProxyMode::Hold);
    let stop_and_start = |cluster: &mut Cluster| {
        assert!(cluster.interrupt().expect("stops").success());
        cluster.restart().unwrap_or_else(|e| panic!("{e}"));
    };
    let steps: [fn(&mut Cluster); 3] =
        [|cluster| assert_remote_read_is_refused(cluster), |cluster| kill_leader(cluster), stop_and_start];
    for (step, end) in steps.into_iter().zip([140, 160, 180]) {
        let started = Instant::now();
        step(&mut cluster);
        publish(&cluster, end - 20..end);
        assert_reads(&cluster, "--from 120", 120..end);
        assert!(started.elapsed() < STORE_TIMEOUT, "up to offset {end}: {:?}", started.elapsed());
    }
    assert_remote_read_is_refused(&cluster);
    let failing = wait_for(&cluster, "a request times out", |partition| partition["tiering"]["error"].is_string());
    assert_eq!(failing["tiering"]["remote_end"], 120);

    // This also delivers the requests of the earlier leaders.
    proxy.set(ProxyMode::Forward);
    wait_for_upload(&cluster, 180, 120);
    assert_reads(&cluster, "--from earliest", 0..180);
    json(&cluster, "verify ledger --remote");
}

fn kill_leader(cluster: &Cluster) {
    runtime().block_on(async {
        let view = ClusterView::new(&cluster.client().await.expect("connects"));
        let leader = view.leader(TOPIC, 0).await.expect("a leader");
        view.pid("server", leader).await.expect("a process").kill().expect("it runs");
    });
}

/// Sends a single fetch, because the SDK would retry it.
fn assert_remote_read_is_refused(cluster: &Cluster) {
    let status = runtime().block_on(async {
        let client = cluster.client().await.expect("connects");
        let leader = ClusterView::new(&client).leader(TOPIC, 0).await.expect("a leader");
        let channel = client.security().channel(&cluster.ports().node(leader).to_string()).expect("an address");
        let partition = Some(Partition { topic: format!("default/{TOPIC}"), ..Partition::default() });
        let mut request = tonic::Request::new(FetchRequest { partition, ..FetchRequest::default() });
        request.set_timeout(Duration::from_secs(6));
        LogClient::new(channel).fetch(request).await.map(drop).expect_err("the store hangs")
    });
    let reason = quorate_proto::status::refusal(&status).map(|refusal| refusal.reason);
    assert_eq!((reason, status.code()), (Some(Reason::ObjectStoreUnavailable), tonic::Code::Unavailable), "{status}");
}

#[test]
#[ignore = "long: starts an S3 server"]
fn a_wrong_secret_or_bucket_is_reported_and_the_node_serves() {
    let Some(s3) = Seaweed::start() else { return };
    // SeaweedFS takes a write to a missing bucket for an attempt to create it, which this user may not.
    // The check at start-up begins with a write, and the leader with a read of the store's marker.
    for (bucket, secret, code, read_code) in [
        ("history", "another-secret", "SignatureDoesNotMatch", "SignatureDoesNotMatch"),
        ("histroy", SECRET, "AccessDenied", "NoSuchBucket"),
    ] {
        let cluster = start(&s3_url(bucket, s3.address()), keys(secret));
        let refused = run(&mut lint(&cluster));
        assert!(refused.code() == 2 && refused.stderr.contains(code), "{}", refused.stderr);
        let log = until("the log reports it", || {
            std::fs::read_to_string(cluster.files().log("node-1")).ok().filter(|log| log.contains(code))
        });
        assert!(!log.contains(secret) && !refused.stderr.contains(secret));
        json(&cluster, "topic create ledger --tiered --local-retention-bytes 1MiB");
        publish(&cluster, 0..40);
        wait_for(&cluster, "the leader reports it", |partition| {
            partition["tiering"]["error"].to_string().contains(read_code)
        });
        assert_reads(&cluster, "--from earliest", 0..40);
    }
}

#[test]
#[ignore = "long: starts an S3 server"]
fn the_credentials_file_and_the_encryption_settings_are_honoured() {
    let Some(s3) = Seaweed::start() else { return };
    let file = tempfile::NamedTempFile::new().expect("a file");
    let profile = |name, secret| format!("[{name}]\naws_access_key_id = {KEY}\naws_secret_access_key = {secret}\n");
    std::fs::write(&file, profile("default", "another-secret") + &profile("bus", SECRET)).expect("writable");
    let environment =
        vec![("AWS_SHARED_CREDENTIALS_FILE", file.path().display().to_string()), ("AWS_PROFILE", "bus".to_owned())];
    let cluster = start(&s3_url("history", s3.address()), environment);
    run(&mut lint(&cluster)).ok();
    assert!(run(lint(&cluster).env_remove("AWS_PROFILE")).stderr.contains("SignatureDoesNotMatch"));
    write_history(&cluster);

    let by_url = headers_of_a_write(&mut lint(&cluster), "&server_side_encryption=aws:kms&sse_kms_key_id=key-7");
    assert!(by_url.contains("x-amz-server-side-encryption: aws:kms"), "{by_url}");
    assert!(by_url.contains("x-amz-server-side-encryption-aws-kms-key-id: key-7"), "{by_url}");
    let by_variable = headers_of_a_write(lint(&cluster).env("AWS_SERVER_SIDE_ENCRYPTION", "AES256"), "");
    assert!(by_variable.contains("x-amz-server-side-encryption: AES256"), "{by_variable}");
    assert!(by_variable.contains("if-none-match: *"), "{by_variable}");
}

/// Points `config lint` at a socket, and returns the head of its first request.
fn headers_of_a_write(lint: &mut Command, parameters: &str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let url = s3_url("history", listener.local_addr().expect("bound")) + parameters;
    let mut child = lint.env("QUORATE_OBJECT_STORE_URL", url).stderr(Stdio::null()).spawn().expect("the binary runs");
    let request = BufReader::new(until("a request", || listener.accept().ok()).0);
    let headers: Vec<String> = request.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    child.kill().and_then(|()| child.wait()).expect("our child");
    headers.join("\n")
}

#[test]
#[ignore = "long: starts an S3 server, for two drills and a benchmark"]
fn the_drills_and_the_benchmark_use_the_server_and_leave_nothing_behind() {
    let Some(s3) = Seaweed::start() else { return };
    let (url, folder) = (s3_url("history", s3.address()), tempfile::tempdir().expect("a folder"));
    let quorate = |line: &str| -> Value {
        let mut command = Command::new(binary());
        run(command.current_dir(&folder).envs(keys(SECRET)).args(line.split(' ')).args(["--output", "json"]))
            .ok()
            .json()
    };
    for plan in ["object-store-down", "leader-killed-during-upload"] {
        quorate(&format!("chaos run {plan} --short --object-store {url}"));
        let checks = quorate("chaos show")["checks"].to_string();
        assert!(checks.contains("the audit read") && !checks.contains("the audit read 0 KiB"), "{checks}");
    }
    let load = "--backlog 16MiB --rate 100 --seconds 0.2 --warm-up 0";
    let report = quorate(&format!("bench catch-up --tiered --object-store {url} --store-latency 50ms {load}"));
    assert!(report["tiered"]["store_read_bytes"].as_u64() >= Some(16 << 20), "{report}");
    assert_eq!(s3.objects("tests"), [""; 0]);
}
