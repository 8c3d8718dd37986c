use prost::Message as _;
use quorate_proto::audit::verify_chain;

use super::*;

fn record(chain: AuditChain, at_us: i64, text: usize) -> AuditRecord {
    AuditRecord { chain: chain.into(), at_us, arguments: "é".repeat(text / 2), ..AuditRecord::default() }
}

fn ids(log: &AuditLog, chain: AuditChain) -> Vec<u64> {
    verify_chain(log.chain(chain).after(0)).unwrap();
    log.chain(chain).after(0).map(|record| record.id).collect()
}

#[test]
fn a_flood_of_denials_evicts_only_denials() {
    let mut log = AuditLog::default();
    log.append(record(AuditChain::Admin, 0, 0));
    log.append(record(AuditChain::Denials, 0, 1 << 20));
    let first = log.denials.last().unwrap().clone();
    assert!(first.arguments.len() <= 512 && first.arguments.ends_with("..."));
    // Appended directly, because the search for duplicates is slow in a debug build.
    (2..=5_001).for_each(|id| log.denials.append(id, record(AuditChain::Denials, 1, 0)));
    assert_eq!((ids(&log, AuditChain::Admin), ids(&log, AuditChain::Denials)), (vec![1], (2..=5_001).collect()));
    assert_eq!(log.denials.after(0).next().unwrap().previous_hash, first.hash);
}

#[test]
fn large_records_are_evicted_by_size() {
    let mut log = AuditLog::default();
    (0..200).for_each(|at| log.append(record(AuditChain::Admin, at, 1 << 17)));
    let bytes: usize = log.records().map(AuditRecord::encoded_len).sum();
    assert!((7 << 20..=8 << 20).contains(&bytes), "{bytes}");
    assert_eq!(AuditLog::restore(log.records().cloned().collect()), log);
}

#[test]
fn a_denial_is_recorded_once_but_equal_changes_are_all_recorded() {
    let mut log = AuditLog::default();
    for (chain, at) in AuditChain::ALL.into_iter().flat_map(|chain| [(chain, 1), (chain, 2), (chain, 1)]) {
        log.append(record(chain, at, 0));
    }
    assert_eq!((ids(&log, AuditChain::Admin), ids(&log, AuditChain::Denials)), (vec![1, 2, 3], vec![1, 2]));
}

#[test]
fn a_rebuild_continues_both_chains_after_a_recorded_gap() {
    let (mut log, mut interim) = (AuditLog::default(), AuditLog::default());
    for at in 0..100 {
        AuditChain::ALL.into_iter().for_each(|chain| log.append(record(chain, at, 6_000)));
    }
    log.shorten_for_nodes();
    interim.append(record(AuditChain::Denials, 200, 0));
    log.resume_after_rebuild(LogTime(300), &interim);
    assert_eq!(ids(&log, AuditChain::Admin), [99, 100, 1_000_000_000]);
    assert_eq!(ids(&log, AuditChain::Denials), [100, 1_000_000_000, 1_000_000_001]);
    assert_eq!(log.admin.last().unwrap().subject, "after record 100");
}

#[test]
fn the_next_snapshot_keeps_records_whose_ids_were_edited() {
    let edited = [1, 0].map(|id| AuditRecord { id, ..record(AuditChain::Admin, 1, 0) });
    assert!(AuditLog::restore(edited.to_vec()).records().eq(&edited));
}
