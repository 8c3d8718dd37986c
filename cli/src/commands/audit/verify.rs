//! `quorate audit verify`: recomputes the hash chains, and compares the observers' copies and an export.

use std::path::Path;
use std::process::ExitCode;

use futures::future::join_all;
use quorate_client::admin::{AuditChain, NodeRole};
use quorate_client::{Admin, Reason, Refusal};
use quorate_proto::audit::verify_chain;
use quorate_proto::v1::AuditRecord;
use serde_json::json;

use super::file;
use crate::support::connect::admin;
use crate::support::error::{CliError, Exit};
use crate::support::options::GlobalArgs;
use crate::support::output::{escape, plural, Output, Text};

/// A part of one chain, from an observer or from the file.
struct Part {
    source: String,
    chain: AuditChain,
    records: Vec<AuditRecord>,
}

impl Part {
    fn last_id(&self) -> u64 {
        self.records.last().map_or(0, |record| record.id)
    }

    fn get(&self, id: u64) -> Option<&AuditRecord> {
        self.records.binary_search_by_key(&id, |record| record.id).ok().map(|index| &self.records[index])
    }

    /// The first of this part's records that lies within `other`, and that `other` lacks or has differently.
    fn first_difference(&self, other: &Self) -> Option<u64> {
        let first = other.records.first()?;
        let differs = |own: &&AuditRecord| match other.get(own.id) {
            Some(theirs) => theirs.hash != own.hash,
            None if own.id.checked_add(1) == Some(first.id) => own.hash != first.previous_hash,
            None => (first.id..other.last_id()).contains(&own.id),
        };
        self.records.iter().find(differs).map(|record| record.id)
    }

    /// Whether `other` has the hash of this part's last record, and so vouches for all of this part.
    fn is_confirmed_by(&self, other: &Self) -> bool {
        let vouches =
            |last: &AuditRecord| other.records.iter().any(|r| r.hash == last.hash || r.previous_hash == last.hash);
        self.records.last().is_some_and(vouches)
    }
}

#[derive(Default)]
struct Report {
    observers: Vec<Part>,
    exported: Vec<Part>,
    /// Evidence of tampering or of loss.
    problems: Vec<String>,
    /// What could not be checked.
    unchecked: Vec<String>,
}

impl Report {
    fn add_file(&mut self, content: &[u8]) {
        match file::parse(content) {
            Ok(chains) if chains.is_empty() => self.unchecked.push("the file has no records".to_owned()),
            Ok(chains) => {
                let part = |(chain, records)| Part { source: "the file".to_owned(), chain, records };
                self.exported = chains.into_iter().map(part).collect();
            }
            Err(why) => self.problems.push(format!("the file: {why}")),
        }
    }

    async fn add_observers(&mut self, admin: &Admin) -> Result<(), Refusal> {
        let mut observers = admin.list_nodes().await?.nodes;
        observers.retain(|node| node.role == NodeRole::Observer);
        let read = |address| async move {
            let mut chains = Vec::new();
            for chain in AuditChain::ALL {
                chains.push((chain, admin.unstable().list_audit_at(address, chain).await?));
            }
            Ok::<_, Refusal>(chains)
        };
        for (observer, chains) in observers.iter().zip(join_all(observers.iter().map(|o| read(&o.address))).await) {
            let part = |(chain, records)| Part { source: observer.name.clone(), chain, records };
            match chains {
                Ok(chains) => self.observers.extend(chains.into_iter().map(part)),
                Err(refusal) if refusal.reason == Reason::Forbidden => return Err(refusal),
                Err(refusal) => self.unchecked.push(format!("{} did not answer: {}", observer.name, refusal.message)),
            }
        }
        Ok(())
    }

    fn check(&mut self) {
        let Self { observers, exported, problems, unchecked } = self;
        let parts: Vec<&Part> = exported.iter().chain(observers.iter()).collect();
        for (index, part) in parts.iter().enumerate() {
            let (source, chain) = (&part.source, part.chain.as_str());
            if let Err(broken) = verify_chain(&part.records) {
                problems.push(format!("{source}, {chain} chain: {broken}"));
                continue;
            }
            for other in parts[index + 1..].iter().filter(|other| other.chain == part.chain) {
                if let Some(id) = part.first_difference(other).or_else(|| other.first_difference(part)) {
                    problems.push(format!("{chain} chain: {source} and {} differ at record {id}", other.source));
                }
            }
        }
        for part in exported.iter() {
            let (chain, last) = (part.chain.as_str(), part.last_id());
            let copies = || observers.iter().filter(|other| other.chain == part.chain);
            if copies().any(|other| part.is_confirmed_by(other)) {
                continue;
            }
            if copies().map(Part::last_id).max().is_some_and(|head| head < last) {
                problems.push(format!("{chain} chain: the file ends with record {last}, which no observer has"));
            } else {
                unchecked.push(format!("{chain} chain: no observer confirms record {last}, the file's last"));
            }
        }
    }

    fn exit(&self) -> Exit {
        match (self.problems.is_empty(), self.unchecked.is_empty()) {
            (false, _) => Exit::VerificationFailed,
            (true, false) => Exit::OutcomeUnknown,
            (true, true) => Exit::Ok,
        }
    }

    fn json(&self) -> serde_json::Value {
        let part = |part: &Part| {
            json!({
                "source": part.source,
                "chain": part.chain.as_str(),
                "records": part.records.len(),
                "first_id": part.records.first().map(|record| record.id),
                "last_id": part.records.last().map(|record| record.id),
                "head_hash": part.records.last().map(|record| &record.hash),
            })
        };
        json!({
            "schema": "quorate.audit_verification.v1",
            "verified": self.exit() == Exit::Ok,
            "chains": self.observers.iter().chain(&self.exported).map(part).collect::<Vec<_>>(),
            "problems": self.problems,
            "unchecked": self.unchecked,
        })
    }

    fn text(&self) -> Text {
        let mut text = Text::default();
        for chain in AuditChain::ALL {
            let parts: Vec<&Part> = self.observers.iter().chain(&self.exported).filter(|p| p.chain == chain).collect();
            for equal in parts.chunk_by(|a, b| a.records == b.records) {
                let sources: Vec<&str> = equal.iter().map(|part| part.source.as_str()).collect();
                let (title, records) =
                    (format!("{} chain ({})", chain.as_str(), sources.join(", ")), &equal[0].records);
                let Some((first, last)) = records.first().zip(records.last()) else {
                    text.line(&escape(&format!("{title}: no records")));
                    continue;
                };
                let count = plural(records.len(), "record");
                text.line(&escape(&format!("{title}: {count}, {} to {}", first.id, last.id)));
                text.line(&escape(&format!("head {}", last.hash)));
            }
        }
        let (verdict, details) = match self.exit() {
            Exit::Ok => ("The audit log is intact.", &self.problems),
            Exit::VerificationFailed => ("The audit log is NOT intact:", &self.problems),
            _ => ("No tampering was found, but the check is incomplete:", &self.unchecked),
        };
        text.line(verdict);
        details.iter().for_each(|detail| text.item(&escape(detail)));
        text
    }
}

pub async fn run(file: Option<&Path>, global: &GlobalArgs, output: &Output) -> Result<ExitCode, CliError> {
    let mut report = Report::default();
    if let Some(path) = file {
        let unreadable = |error| CliError::usage(format!("cannot read {}: {error}", path.display()));
        report.add_file(&std::fs::read(path).map_err(unreadable)?);
    }
    let admin = admin(global).await?;
    report.add_observers(&admin).await?;
    report.check();
    output.result(|| report.json(), || report.text());
    Ok(report.exit().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records 1 to 6, of which number `forged` has another principal.
    fn chain(forged: u64) -> Vec<AuditRecord> {
        let link = |previous: &mut String, id| {
            let principal = if id == forged { "mallory" } else { "alice" }.to_owned();
            let record = AuditRecord { id, principal, previous_hash: previous.clone(), ..AuditRecord::default() };
            *previous = record.compute_hash();
            Some(AuditRecord { hash: previous.clone(), ..record })
        };
        (1..=6).scan(String::new(), link).collect()
    }

    fn export(records: &[AuditRecord]) -> Vec<String> {
        file::lines(records.to_vec()).map(|line| serde_json::to_string(&line).unwrap()).collect()
    }

    fn verify(lines: Option<&[String]>, observers: &[&[AuditRecord]]) -> Exit {
        let part =
            |records: &&[AuditRecord]| Part { source: "o".into(), chain: AuditChain::Admin, records: records.to_vec() };
        let mut report = Report { observers: observers.iter().map(part).collect(), ..Report::default() };
        lines.into_iter().for_each(|lines| report.add_file(lines.join("\n").as_bytes()));
        report.check();
        report.exit()
    }

    #[test]
    fn observers_may_lag_but_not_differ() {
        let (real, forged) = (chain(0), chain(3));
        assert_eq!(verify(None, &[&real[1..], &real[..4]]), Exit::Ok);
        assert_eq!(verify(None, &[&real, &forged]), Exit::VerificationFailed);
    }

    #[test]
    fn any_edited_removed_or_swapped_line_fails() {
        let real = chain(0);
        let lines = export(&real);
        assert_eq!(verify(Some(&lines), &[&real]), Exit::Ok);
        for index in 0..lines.len() {
            let (mut edited, mut removed, mut swapped) = (lines.clone(), lines.clone(), lines.clone());
            edited[index] = lines[index].replace("alice", "bob");
            removed.remove(index);
            swapped.swap(index, (index + 1) % lines.len());
            for tampered in [edited, removed, swapped] {
                assert_eq!(verify(Some(&tampered), &[&real]), Exit::VerificationFailed, "{tampered:?}");
            }
        }
    }

    #[test]
    fn a_file_with_recomputed_hashes_fails_against_the_cluster() {
        let (real, forged) = (chain(0), chain(1));
        assert_eq!(verify(Some(&export(&forged[..3])), &[&real[3..]]), Exit::VerificationFailed);
        assert_eq!(verify(Some(&export(&real)), &[&real[..5]]), Exit::VerificationFailed, "the cluster lost a record");
        assert_eq!(verify(Some(&export(&forged[..2])), &[&real[3..]]), Exit::OutcomeUnknown, "too old to compare");
        assert_eq!(verify(Some(&[export(&real[..1]), export(&real[1..3])].concat()), &[&real[3..]]), Exit::Ok);
    }
}
