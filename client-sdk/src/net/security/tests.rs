use std::sync::atomic::{AtomicU32, Ordering};

use base64::prelude::{Engine, BASE64_URL_SAFE_NO_PAD};
use quorate_proto::access::{forbidden, Resource};
use tokio::time::Instant;

use super::credentials::Secret;
use super::lockout::Lockouts;
use super::tokens::Tokens;
use super::*;

fn tokens(credentials: Credentials) -> Arc<Tokens> {
    let Some(Secret::Renewable(tokens)) = credentials.0 else { panic!("the token is renewable") };
    tokens
}

#[tokio::test]
async fn secrets_are_sensitive_and_absent_from_debug_output() {
    let provider = Credentials::token_provider(|| async { Ok("hunter2".to_owned()) });
    for credentials in [Credentials::password("alice", "hunter2"), Credentials::token("hunter2\n"), provider] {
        let login = Login::new(credentials.clone()).unwrap();
        let header = login.header().await.unwrap();
        let (shown, secret) = (format!("{credentials:?} {login:?} {header:?}"), header.to_str().unwrap());
        assert!(header.is_sensitive() && !shown.contains(secret.split_once(' ').unwrap().1), "{shown}");
    }
    let malformed = Login::new(Credentials::token("hunter2 x")).unwrap().header().await.unwrap_err();
    assert!(!malformed.to_string().contains("hunter2"));
}

#[tokio::test]
async fn a_refused_token_is_replaced_only_if_its_file_has_another() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "first\n").unwrap();
    let tokens = tokens(Credentials::token_file(file.path()));
    let first = tokens.header().await.unwrap();
    assert!(!tokens.replace(&first).await);
    std::fs::write(&file, "").unwrap();
    assert!(!tokens.replace(&first).await, "a half-written file keeps the previous token");
    std::fs::write(&file, "second").unwrap();
    assert!(tokens.replace(&first).await);
    assert_eq!(tokens.header().await.unwrap(), "Bearer second");
}

#[tokio::test]
async fn a_provider_is_not_asked_for_every_call_or_refusal() {
    let calls = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&calls);
    let tokens = tokens(Credentials::token_provider(move || {
        let (claims, number) =
            (BASE64_URL_SAFE_NO_PAD.encode(r#"{"exp":9e9}"#), counter.fetch_add(1, Ordering::SeqCst));
        async move { Ok(format!("h.{claims}.{number}")) }
    }));
    let headers = futures::future::try_join_all((0..10).map(|_| tokens.header())).await.unwrap();
    assert!(!tokens.replace(&headers[0]).await, "the refusal of a new token is final");
    assert_eq!(calls.load(Ordering::SeqCst), 1);
}

#[test]
fn refused_credentials_are_sent_at_growing_intervals() {
    let (mut lockouts, start) = (Lockouts::default(), Instant::now());
    let (old, new) = (HeaderValue::from_static("old"), HeaderValue::from_static("new"));
    let mut sent = Vec::new();
    for second in 0..100 {
        let now = start + Duration::from_secs(second);
        if lockouts.check(now, "a:1", &old).is_ok() {
            sent.push(second);
            let refusal = Refusal::new(Reason::Unauthenticated, "", "", "");
            (0..3).for_each(|_| lockouts.on_refused(now, "a:1", old.clone(), refusal.clone()));
        }
        assert!(lockouts.check(now, "a:1", &new).is_ok() && lockouts.check(now, "b:1", &old).is_ok());
    }
    assert_eq!(sent, [0, 2, 6, 14, 30, 60, 90]);
}

#[test]
fn the_refusal_of_a_hidden_topic_names_the_right_of_the_operation() {
    let refusal = |right| forbidden(&"alice".parse().unwrap(), right, Resource::Topic("default/orders"));
    assert_eq!(needing(Right::Publish, refusal(Right::Describe)), refusal(Right::Publish));
}
