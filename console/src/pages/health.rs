//! The cluster's health in one sentence, and the answer of `quorate why`.

use std::cmp::Reverse;

use maud::{html, Markup};
use quorate_client::admin::{ExplainReport, Explanation, NodeDescription, NodeHealth, Remark};

use super::partition_link;
use crate::view::format::{self, count, plural, sentence};
use crate::view::{widgets, Tone};

/// The overview explains this many different states of partitions.
const STATES_MAX: usize = 2;

pub fn banner(why: &ExplainReport, nodes: &[NodeDescription]) -> Markup {
    let (tone, headline) = headline(why, nodes);
    let mut worst: Vec<&Explanation> = why.explanations.iter().collect();
    worst.sort_by_key(|explanation| (explanation.serving, explanation.state.as_str(), Reverse(explanation.since)));
    let paused = worst.iter().filter(|explanation| !explanation.serving);
    let paused_for = paused.filter_map(|explanation| explanation.since).max();
    html! {
        section #health class={ "health " (tone.class()) } {
            div.headline {
                span.pulse {}
                p role="status" { (headline) }
                @if let Some(elapsed) = paused_for {
                    span.stopwatch title="Time since the first partition paused" data-elapsed-ms=(elapsed.as_millis()) {
                        (format::age(Some(elapsed)))
                    }
                }
            }
            @for remark in &why.remarks { (self::remark(remark)) }
            // Partitions in the same state usually have the same cause, so one explains them all.
            @for same in worst.chunk_by(|a, b| a.state == b.state).take(STATES_MAX) {
                div.why {
                    div {
                        (partition_link(&same[0].topic, same[0].partition))
                        @if same.len() > 1 { p.muted { "and " (same.len() - 1) " more" } }
                    }
                    div { (explanation(same[0])) }
                }
            }
        }
    }
}

fn headline(why: &ExplainReport, nodes: &[NodeDescription]) -> (Tone, String) {
    let all = plural(why.partitions.into(), "partition");
    let paused = why.partitions.saturating_sub(why.serving);
    if why.directory_lost {
        return (Tone::Bad, "The observers have lost the directory. Nothing is served until it is rebuilt.".to_owned());
    }
    if paused > 0 {
        let verb = if paused == 1 { "is" } else { "are" };
        return (Tone::Bad, format!("{} of {all} {verb} not served.", count(paused.into())));
    }
    let served = match why.partitions {
        0 => "There are no partitions to serve".to_owned(),
        1 => "The only partition is served".to_owned(),
        _ => format!("All {all} are served"),
    };
    let mut problems = nodes.iter().filter_map(|node| match (node.health, node.disk_problem()) {
        (NodeHealth::Up, disk) => disk.map(|disk| format!("{} reports: {disk}", node.name)),
        (NodeHealth::Unknown, _) => Some(format!("{} has not reported", node.name)),
        (health, _) => Some(format!("{} is {health}", node.name)),
    });
    let problem = match (problems.next(), problems.count()) {
        _ if !why.observers_have_majority => "the observers have no quorum".to_owned(),
        (Some(problem), 0) => problem,
        (Some(_), others) => format!("{} nodes are unhealthy", others + 1),
        _ if !why.explanations.is_empty() || !why.remarks.is_empty() => "there are warnings".to_owned(),
        _ => return (Tone::Good, format!("{served}. Nothing to do.")),
    };
    (Tone::Warn, format!("{served}, but {problem}."))
}

pub fn explanation(explanation: &Explanation) -> Markup {
    html! {
        p { (sentence(&explanation.summary)) }
        (widgets::facts(&[
            ("Waits for", explanation.waits_for.clone()),
            ("Next", explanation.next.clone()),
            ("Your action", explanation.action.clone()),
            ("Runbook", explanation.runbook.clone().unwrap_or_default()),
        ]))
        @for remark in &explanation.remarks { (self::remark(remark)) }
    }
}

fn remark(remark: &Remark) -> Markup {
    html! { p.remark { (sentence(&remark.text)) @if let Some(page) = &remark.runbook { " See " code { (page) } } } }
}
