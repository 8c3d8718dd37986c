//! Every stable reason has a page that says what happened, whether it was applied, and what to do.

#![allow(clippy::unwrap_used)] // A panic is how a test fails.

use std::path::PathBuf;

use quorate_proto::reasons::{all, implied_outcome, is_consistent, ImpliedOutcome};
use quorate_proto::refusal::Refusal;
use quorate_proto::v1::Error;

fn pages() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/errors")
}

#[test]
fn every_reason_has_a_page_in_five_parts() {
    for reason in all() {
        let name = reason.as_str();
        let path = pages().join(format!("{name}.md"));
        let text = std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()));
        assert!(text.starts_with(&format!("# {name}\n")), "{name}: title");
        for part in ["**What happened.** ", "**Applied?** ", "**What to do.** ", "**Command.** ", "**Expected.** "] {
            assert!(text.contains(part), "{name}: {part}");
        }
        let outcome = match implied_outcome(reason) {
            ImpliedOutcome::NotApplied => "**Applied?** No. `maybe_applied` is false",
            ImpliedOutcome::Unknown => "**Applied?** Unknown. `maybe_applied` is true",
            ImpliedOutcome::Either => "**Applied?** `maybe_applied` says",
        };
        assert!(text.contains(outcome), "{name}: the page disagrees with the code about the outcome");
    }
}

#[test]
fn every_page_belongs_to_a_reason() {
    for entry in std::fs::read_dir(pages()).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        assert!(
            name == "README" || quorate_proto::reasons::all().any(|reason| reason.as_str() == name),
            "{name} is not a reason"
        );
    }
    assert_eq!(all().count(), 39, "new reasons go at the end, without a gap");
}

#[test]
fn is_definite_is_the_opposite_of_maybe_applied() {
    for reason in all() {
        let refusal = Refusal::new(reason, "what", "topic/0", "action");
        let unknown = refusal.clone().with_unknown_outcome();
        for refusal in [refusal, unknown] {
            assert_eq!(refusal.is_definite(), !refusal.maybe_applied, "{reason:?}");
            assert_eq!(is_consistent(&refusal), implied_outcome(reason).allows(refusal.maybe_applied));
            let decoded = Refusal::from(Error::from(refusal.clone()));
            assert_eq!((decoded.reason, decoded.maybe_applied), (refusal.reason, refusal.maybe_applied));
            assert!(refusal.to_string().contains(if refusal.is_definite() {
                "; not applied; "
            } else {
                "may have been applied"
            }));
        }
    }
}
