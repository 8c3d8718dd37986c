#![allow(clippy::unwrap_used)] // A panic is how a test fails.

use std::future::{pending, ready, Ready};
use std::path::Path;
use std::pin::pin;

use futures::future::join_all;
use futures::poll;
use quorate_proto::ids::{Offset, PartitionNo, Term, TopicId};
use quorate_proto::time::LogTime;
use sled::transaction::{abort, TransactionError};
use tokio::sync::oneshot;

use super::*;
use crate::core::consumer_record::ConsumerRecord;

fn key(number: u8) -> DedupKey {
    DedupKey::custom([number])
}

fn succeed() -> Ready<Result<(), &'static str>> {
    ready(Ok(()))
}

async fn marked(store: &impl DedupStore) -> Vec<u8> {
    let mut found = Vec::new();
    for number in 0..10 {
        found.extend(store.contains(key(number)).await.unwrap().then_some(number));
    }
    found
}

/// Opens a copy of an open database's files, which hold what a crash would leave.
fn after_crash(folder: &Path, capacity: u64) -> (SledStore, tempfile::TempDir) {
    let copy = tempfile::tempdir().unwrap();
    for name in ["conf", "db"] {
        std::fs::copy(folder.join(name), copy.path().join(name)).unwrap();
    }
    (SledStore::open(copy.path(), capacity).unwrap(), copy)
}

fn key_of(topic: u128, partition: u32, offset: u64, idempotency_key: Option<&'static str>) -> DedupKey {
    let record = ConsumerRecord {
        partition: PartitionNo(partition),
        offset: Offset(offset),
        key: None,
        value: "pay 100".into(),
        value_is_null: false,
        headers: Vec::new(),
        idempotency_key: idempotency_key.map(Into::into),
        timestamp: LogTime(0),
        key_created_at: None,
        not_after: None,
        log_time: LogTime(0),
        leader_epoch: Term(1),
    };
    DedupKey::of(TopicId(topic), &record)
}

#[test]
fn a_record_is_identified_by_its_idempotency_key_or_else_its_offset() {
    assert_eq!(key_of(1, 0, 5, Some("a")), key_of(1, 0, 9, Some("a")));
    let different = [
        key_of(1, 0, 5, Some("a")),
        key_of(1, 0, 5, Some("b")),
        key_of(1, 1, 5, Some("a")),
        key_of(2, 0, 5, Some("a")),
        key_of(1, 0, 5, Some("\0\0\0\0\0\0\0\x05")),
        key_of(1, 0, 5, None),
        key_of(1, 0, 6, None),
        key_of(1, 1, 5, None),
        key_of(2, 0, 5, None),
        DedupKey::custom("a"),
    ];
    assert_eq!(std::collections::HashSet::from(different).len(), different.len());
}

#[test]
fn keys_do_not_change_between_versions() {
    let place = [[0; 15].as_slice(), &[1, 0, 0, 0, 2]].concat();
    let hash = |kind: &[u8], rest: &[u8]| *blake3::hash(&[kind, &place, rest].concat()).as_bytes();
    assert_eq!(key_of(1, 2, 3, Some("a")).as_bytes(), &hash(b"k", b"a"));
    assert_eq!(key_of(1, 2, 3, None).as_bytes(), &hash(b"o", &[0, 0, 0, 0, 0, 0, 0, 3]));
}

#[tokio::test]
async fn an_effect_runs_until_it_has_succeeded_once() {
    let dedup = Dedup::new(MemoryStore::new(10));
    let failed = dedup.run(key(1), || ready(Err::<(), _>("down"))).await;
    assert!(matches!(failed, Err(DedupError::Effect("down"))));
    assert_eq!(dedup.run(key(1), succeed).await.unwrap(), Some(()));
    assert_eq!(dedup.run(key(1), succeed).await.unwrap(), None);
}

#[tokio::test]
async fn a_concurrent_duplicate_waits_and_runs_only_if_the_first_call_fails() {
    for (first_result, second_result) in [(Ok(()), None), (Err("down"), Some(()))] {
        let dedup = Dedup::new(MemoryStore::new(10));
        let (finish, finished) = oneshot::channel();
        let mut first = pin!(dedup.run(key(1), || async { finished.await.unwrap() }));
        let mut second = pin!(dedup.run(key(1), succeed));
        assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
        assert_eq!(dedup.run(key(2), succeed).await.unwrap(), Some(()), "other keys do not wait");
        finish.send(first_result).unwrap();
        assert_eq!(first.await.is_ok(), first_result.is_ok());
        assert_eq!(second.await.unwrap(), second_result);
        assert!(dedup.running.lock().is_empty());
    }
}

#[tokio::test]
async fn a_cancelled_call_leaves_no_mark_and_wakes_its_duplicate() {
    let dedup = Dedup::new(MemoryStore::new(10));
    let mut first = Box::pin(dedup.run(key(1), pending::<Result<(), ()>>));
    let mut second = pin!(dedup.run(key(1), succeed));
    assert!(poll!(&mut first).is_pending() && poll!(&mut second).is_pending());
    drop(first);
    assert_eq!(second.await.unwrap(), Some(()));
}

#[tokio::test]
async fn both_stores_evict_the_oldest_marks() {
    async fn check(store: impl DedupStore) {
        for number in [0, 1, 2, 3, 3, 4] {
            store.insert(key(number)).await.unwrap();
        }
        assert_eq!(marked(&store).await, [2, 3, 4]);
    }
    let folder = tempfile::tempdir().unwrap();
    check(MemoryStore::new(3)).await;
    check(SledStore::open(folder.path(), 3).unwrap()).await;
}

#[tokio::test]
async fn sled_marks_survive_a_crash_and_shrink_to_a_lower_capacity() {
    let folder = tempfile::tempdir().unwrap();
    let store = SledStore::open(folder.path(), 10).unwrap();
    for number in 0..5 {
        store.insert(key(number)).await.unwrap();
    }
    let (store, _folder) = after_crash(folder.path(), 2);
    assert_eq!(marked(&store).await, [0, 1, 2, 3, 4]);
    for number in 5..9 {
        store.insert(key(number)).await.unwrap();
    }
    assert_eq!(marked(&store).await, [7, 8]);
    assert_eq!(store.db().open_tree("quorate-dedup").unwrap().len(), 6, "two marks, their queue and its ends");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sled_transaction_stores_effect_and_mark_together_and_once() {
    let folder = tempfile::tempdir().unwrap();
    let store = SledStore::open(folder.path(), 10).unwrap();
    let accounts = store.db().open_tree("accounts").unwrap();
    let deposit = |number, fails| {
        store.transaction(key(number), &accounts, move |accounts| {
            let balance = accounts.get("alice")?.map_or(0, |balance| balance[0]);
            accounts.insert("alice", &[balance + 1])?;
            if fails {
                abort("frozen")?;
            }
            Ok(())
        })
    };
    assert_eq!(deposit(1, true).await, Err(TransactionError::Abort("frozen")));
    assert!(accounts.is_empty() && marked(&store).await.is_empty());

    let results = join_all((0..16).map(|call| deposit(call % 2, false))).await;
    assert_eq!(results.into_iter().filter_map(Result::unwrap).count(), 2);
    let (store, _folder) = after_crash(folder.path(), 10);
    assert_eq!(store.db().open_tree("accounts").unwrap().get("alice").unwrap().unwrap(), [2]);
    assert_eq!(marked(&store).await, [0, 1]);
}
