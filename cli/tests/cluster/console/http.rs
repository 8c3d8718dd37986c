//! Escaping, CSRF, logins and rights. The tests share the clusters of other modules.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_chaos::cluster::Cluster;
use quorate_chaos::drill::library::Library;
use quorate_chaos::drill::report::Report;
use quorate_client::TlsConnector;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::{pipe, quorate, runtime, until};
use crate::security::clients::Issuer;
use crate::{commands, security};

const SCRIPT: &str = "<script>alert(1)</script>";
const ESCAPED: &str = "&lt;script&gt;alert(1)&lt;/script&gt;";
const PROXY: &str = "https://ops.example";
const PASSWORD: &str = "correct-horse";

/// A whole response, with its headers.
#[derive(Debug)]
struct Reply(String);

impl Reply {
    fn status(&self) -> u16 {
        self.between(" ", " ").parse().expect("a status")
    }

    fn header(&self, name: &str) -> &str {
        self.between(&format!("\r\n{name}: "), "\r\n")
    }

    fn csrf_token(&self) -> &str {
        self.between("name=\"csrf\" value=\"", "\"")
    }

    fn between(&self, before: &str, after: &str) -> &str {
        let rest = self.0.split_once(before).unwrap_or_else(|| panic!("no {before:?} in {}", self.0)).1;
        rest.split_once(after).expect("the value ends").0
    }

    #[track_caller]
    fn assert(&self, status: u16, text: &str) {
        assert!(self.status() == status && self.0.contains(text), "expected {status} with {text:?}: {}", self.0);
    }
}

#[derive(Clone)]
struct Browser {
    address: SocketAddr,
    tls: Option<TlsConnector>,
    host: String,
    origin: String,
    cookie: String,
}

impl Browser {
    fn new(cluster: &Cluster, observer: u64) -> Self {
        let address = cluster.ports().observer_console(observer);
        let ca = cluster.files().certificates("admin").join("ca.pem");
        let tls = cluster.files().is_secure().then(|| TlsConnector::from_files(&ca, None).expect("a CA"));
        let origin = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        Self { address, tls, host: address.to_string(), origin, cookie: String::new() }
    }

    fn get(&self, path: &str) -> Reply {
        self.send("GET", path, "")
    }

    fn post(&self, path: &str, form: &str) -> Reply {
        self.send("POST", path, form)
    }

    /// Posts a form with the CSRF token, and returns the page that reports the result.
    fn act(&self, path: &str, form: &str) -> Reply {
        let form = format!("{form}&back=/topics&csrf={}", self.get("/topics").csrf_token());
        self.get(self.post(path, &form).header("location"))
    }

    fn log_in(&mut self, user: &str) -> Reply {
        let reply = self.post("/login", &format!("user={user}&password={PASSWORD}"));
        self.cookie = reply.between("\r\nset-cookie: ", ";").to_owned();
        reply
    }

    fn send(&self, method: &str, path: &str, body: &str) -> Reply {
        let Self { host, origin, cookie, .. } = self;
        let request = format!(
            "{method} {path} HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\ncookie: {cookie}\r\n\
             connection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        runtime().block_on(async {
            let socket = TcpStream::connect(self.address).await.expect("the console listens");
            match &self.tls {
                Some(tls) => exchange(tls.connect_http1("127.0.0.1", socket).await.expect("TLS"), &request).await,
                None => exchange(socket, &request).await,
            }
        })
    }
}

async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> Reply {
    stream.write_all(request.as_bytes()).await.expect("the console reads");
    stream.flush().await.expect("the console reads");
    let mut reply = Vec::new();
    // A TLS connection may end without a close notification.
    drop(stream.read_to_end(&mut reply).await);
    Reply(String::from_utf8_lossy(&reply).into_owned())
}

fn run(cluster: &Cluster, line: &str, input: &str) {
    pipe(&mut commands::command_on(cluster, line), input.as_bytes()).ok();
}

/// The whole response of a plaintext cluster's console.
pub fn get(cluster: &Cluster, path: &str) -> String {
    Browser::new(cluster, 1).get(path).0
}

/// Waits until the console of a plaintext cluster lists a topic.
pub fn wait_for_topic(cluster: &Cluster, topic: &str) {
    until("the console to list the topic", || Browser::new(cluster, 1).get("/topics").0.contains(topic).then_some(()));
}

#[test]
fn every_page_is_served_and_payloads_are_escaped() {
    let cluster = commands::shared();
    let browser = Browser::new(cluster, 1);
    browser.act("/topics", "name=console-escape&partitions=1").assert(200, "Created console-escape with 1 partition.");
    run(cluster, "produce console-escape --format csv --key-field 1 --idempotency-field {line}", SCRIPT);
    quorate(cluster, &["consume", "console-escape", "--group", "console-escape", "--count", "1"]).ok();
    let topic = "/topics/default/console-escape";
    let searches = ["/messages", "/messages?by=time&at=1h", "/messages?by=key&at=1", "/0/0"];
    let reflections = ["/messages?at=%22%3E", "/0/"].map(|path| format!("{path}%3Cscript%3Ealert(1)%3C%2Fscript%3E"));
    for path in searches.map(str::to_owned).into_iter().chain(reflections) {
        let page = browser.get(&format!("{topic}{path}"));
        assert!(page.0.contains(ESCAPED) && !page.0.contains(SCRIPT), "{path}: {}", page.0);
        assert!(page.header("content-security-policy").contains("script-src 'self';"));
    }
    let groups = "/groups /groups/console-escape /groups/console-escape/dead-letters";
    for path in format!("/ /lag {topic} {topic}/0 {groups} /nodes /clients /failovers /tasks /audit").split(' ') {
        browser.get(path).assert(200, "</html>");
    }
    browser.get(&format!("{topic}/0/0")).assert(200, &format!("href=\"{topic}/0/0/value\""));
    let file = browser.get(&format!("{topic}/0/0/value"));
    assert_eq!(file.header("content-disposition"), "attachment; filename=\"console-escape-0-0.bin\"");
    assert_eq!(file.header("content-type"), "application/octet-stream");
    assert!(file.0.ends_with(&format!("\r\n\r\n{SCRIPT}")), "{}", file.0);
    browser.get(&format!("{topic}/0/1/value")).assert(404, "</html>");
    // A panic would end the observer.
    let max = u64::MAX;
    for path in [format!("/0/{max}"), format!("/messages?at={max}"), format!("?skip={max}"), "/4294967295".into()] {
        assert!(browser.get(&format!("{topic}{path}")).0.contains("</html>"), "{path}");
    }
}

#[test]
fn another_site_can_neither_act_nor_read() {
    let browser = Browser::new(commands::shared(), 2);
    let form = "name=console-forged&partitions=1";
    browser.post("/topics", form).assert(403, "Nothing was changed");
    browser.post("/topics", &format!("{form}&csrf=0")).assert(403, "Nothing was changed");
    let with_token = format!("{form}&csrf={}", browser.get("/topics").csrf_token());
    let foreign = Browser { origin: "http://evil.example".into(), ..browser.clone() };
    foreign.post("/topics", &with_token).assert(403, "Nothing was changed");
    let rebound = Browser { host: "evil.example".into(), ..foreign };
    rebound.get("/topics").assert(403, "host name");
    rebound.post("/topics", &with_token).assert(403, "host name");
    browser.get("/topics/default/console-forged").assert(404, "UNKNOWN_TOPIC");

    let elsewhere = with_token.replace("partitions=1", "partitions=x&back=//evil.example");
    assert!(browser.post("/topics", &elsewhere).header("location").starts_with("/?notice="));
}

#[test]
fn only_intact_drill_reports_are_served() {
    let cluster = commands::shared();
    let zone = jiff::tz::TimeZone::UTC;
    let (plan, _) = quorate_chaos::drill::plan::builtin().next().expect("a plan");
    let mut report = Report::begin(&plan, 1, &zone);
    report.judgement = report.judge();
    let library = Library::new(cluster.files().root.join("drills"), None, zone);
    library.add(&mut report).expect("writable");
    let (browser, path) = (Browser::new(cluster, 3), format!("/drills/{}", report.number));
    browser.get("/drills").assert(200, &path);
    browser.get(&path).assert(200, "content-security-policy: sandbox;");
    std::fs::write(library.path_of(&report, "html"), SCRIPT).expect("writable");
    browser.get("/drills").assert(200, "not intact");
    browser.get(&path).assert(400, "no intact report");
}

#[test]
fn a_user_has_the_rights_of_the_cluster_and_is_named_in_the_audit_log() {
    let cluster = security::fixture::shared();
    run(cluster, "user create console-ana --password-stdin", PASSWORD);
    run(cluster, "acl grant console-ana manage --topic console-rights", "");
    let mut browser = Browser::new(cluster, 1);
    for path in ["/", "/topics", "/audit", "/drills/1"] {
        browser.get(path).assert(303, "location: /login");
    }
    browser.post("/topics", "name=console-rights&partitions=1").assert(303, "location: /login");
    browser.log_in("console-ana").assert(303, "; HttpOnly; Secure; SameSite=Strict");
    let own = &browser.cookie;
    let large = "x".repeat(30_000);
    for cookie in [
        format!("city=Zürich; {own}"),
        format!("a=b\r\ncookie: {own}"),
        format!("{own}0; nameless; {own}; c=\"d"),
        format!("large={large}; {own}"),
    ] {
        Browser { cookie, ..browser.clone() }.get("/topics").assert(200, "console-ana");
    }

    browser.act("/topics", "name=console-rights&partitions=1").assert(200, "Created console-rights");
    let audit = quorate(cluster, &["audit", "show", "--output", "json"]).ok().text();
    assert!(audit.contains("\"principal\":\"console-ana\""), "{audit}");
    browser.act("/nodes", "node=node-1&verb=Undrain").assert(200, "FORBIDDEN");
    for path in ["/", "/audit", "/drills"] {
        browser.get(path).assert(403, "FORBIDDEN");
    }

    run(cluster, "produce console-rights", "top-secret");
    let pages = ["messages", "0/0", "0/0/value"].map(|page| format!("/topics/default/console-rights/{page}"));
    for page in pages.iter().map(|path| browser.get(path)) {
        assert!(page.0.contains("FORBIDDEN") && !page.0.contains("top-secret"), "{}", page.0);
    }
    run(cluster, "acl grant console-ana consume --topic console-rights", "");
    until("the payload", || pages.iter().all(|path| browser.get(path).0.contains("top-secret")).then_some(()));

    let mut second = browser.clone();
    second.log_in("console-ana");
    let logout = format!("csrf={}", browser.get("/topics").csrf_token());
    second.post("/logout", &logout).assert(403, "Nothing was changed");
    browser.post("/logout", &logout).assert(303, "location: /login");
    browser.get("/topics").assert(303, "location: /login");
    second.get("/topics").assert(200, "console-ana");
    run(cluster, "user delete console-ana", "");
    until("the end of the session", || (second.get("/topics").status() == 303).then_some(()));
}

#[test]
fn a_token_opens_a_session_that_ends_when_the_token_expires() {
    let (mut cluster, issuer) = (security::fixture::separate(), Issuer::generate());
    let config = cluster.files().config("observer-2");
    let settings = std::fs::read_to_string(&config).expect("a file");
    std::fs::write(&config, format!("console_url = '{PROXY}/q'\n{settings}")).expect("writable");
    issuer.configure(&mut cluster);
    run(&cluster, "acl grant jwt:svc describe --topic orders", "");
    the_console_works_behind_a_proxy(&cluster, &issuer.token(Duration::from_secs(600)));
    let mut browser = Browser::new(&cluster, 1);
    let forged = Issuer::generate().token(Duration::from_secs(600));
    browser.post("/login", &format!("token={forged}")).assert(401, "did not accept");
    // Start again with a longer life if the machine is too slow to show a page before the token expires.
    let mut life = Duration::from_secs(1);
    until("a page for the token's principal", || {
        life *= 2;
        let reply = browser.post("/login", &format!("token={}", issuer.token(life)));
        browser.cookie = (reply.status() == 303).then(|| reply.between("\r\nset-cookie: ", ";").to_owned())?;
        let page = browser.get("/topics");
        (page.status() == 200 && page.0.contains("jwt:svc")).then_some(())
    });
    let expired = until("the end of the session", || Some(browser.get("/topics")).filter(|page| page.status() != 200));
    expired.assert(303, "location: /login");
}

fn the_console_works_behind_a_proxy(cluster: &Cluster, token: &str) {
    let mut browser = Browser { origin: PROXY.into(), ..Browser::new(cluster, 2) };
    until("the console", || std::net::TcpStream::connect(browser.address).ok());
    browser.get("/q").assert(303, "location: /q/login");
    browser.get("/q/login").assert(200, "action=\"/q/login\"");
    let form = format!("token={token}");
    Browser { origin: "https://evil.example".into(), ..browser.clone() }.post("/q/login", &form).assert(403, "Nothing");
    let login = until("the login", || Some(browser.post("/q/login", &form)).filter(|reply| reply.status() == 303));
    login.assert(303, "; Path=/q; ");
    browser.cookie = login.between("\r\nset-cookie: ", ";").to_owned();
    // A proxy may also remove the prefix.
    for path in ["/q/topics", "/topics"] {
        let page = browser.get(path);
        page.assert(200, "href=\"/q/console.css\"");
        let mut unprefixed = page.0.split(' ').filter(|word| word.contains("=\"/") && !word.contains("=\"/q/"));
        assert!(unprefixed.all(|attribute| attribute.starts_with("value=")), "{}", page.0);
    }
}

#[test]
fn failed_logins_are_throttled() {
    let browser = Browser::new(security::fixture::shared(), 3);
    browser.post("/login", "token=not-a-token").assert(401, "did not accept");
    for _ in 0..3 {
        browser.post("/login", "user=console-nobody&password=guessed").assert(401, "did not accept");
    }
    // On a slow machine, the address has earned another attempt by now.
    until("the throttle", || (browser.post("/login", "token=not-a-token").status() == 429).then_some(()));
}
