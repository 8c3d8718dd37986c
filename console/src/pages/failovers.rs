//! Recent failovers, handoffs and stalls, with their phases as bars on a common scale.

use std::cmp::Reverse;

use maud::{html, Markup};
use quorate_client::admin::FailoverCause;
use quorate_client::{NodeId, PartitionNo, Refusal};
use quorate_proto::v1::{Failover, FailoverPhase};

use super::{node_name, partition_link};
use crate::view::format::{self, count, words, NONE};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

/// The page covers this many of the newest records.
const RECORDS_MAX: u32 = 500;
/// The phases in their order. The position selects the colour; any other phase is grey.
const PHASES: [FailoverPhase; 8] = [
    FailoverPhase::Suspected,
    FailoverPhase::DeathConfirmed,
    FailoverPhase::Permit,
    FailoverPhase::Elected,
    FailoverPhase::NoopCommitted,
    FailoverPhase::Lease,
    FailoverPhase::FirstAcknowledgement,
    FailoverPhase::RoutesPushed,
];

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let mut all = visit.reader().unstable().list_failovers(RECORDS_MAX).await?.failovers;
    all.sort_by_key(|failover| Reverse(failover.at_us));
    let (handoffs, unplanned): (Vec<_>, Vec<_>) =
        all.iter().partition(|failover| failover.cause() == FailoverCause::Handoff);
    let longest = |of: &[&Failover]| {
        of.iter().map(|failover| seconds(failover)).reduce(f64::max).map_or(NONE.to_owned(), format::latency)
    };
    let (shown, pager) = widgets::paged(&visit, &all);
    let scale = shown.iter().map(seconds).fold(1e-6, f64::max);
    let rows = shown.iter().map(|failover| row(&visit, failover, scale));
    let headings = ["Time", "Partition", "Cause", "Leader", "#Duration", "Phases"];
    let content = html! {
        (widgets::figures(&[
            ("Recent failovers and stalls", count(unplanned.len() as u64)),
            ("The longest of them", longest(&unplanned)),
            ("Recent handoffs", count(handoffs.len() as u64)),
            ("The longest of them", longest(&handoffs)),
        ]))
        section.card {
            div.legend { @for phase in PHASES { span class={ "key " (class(phase)) } { (words(phase.as_str())) } } }
            (widgets::table(&headings, rows, "No failover has been recorded."))
            (pager)
        }
    };
    Ok(Page::new("Failovers", content).live(2))
}

fn seconds(failover: &Failover) -> f64 {
    failover.phases.iter().map(|phase| phase.duration_us as f64 / 1e6).sum()
}

fn class(phase: FailoverPhase) -> String {
    PHASES
        .iter()
        .position(|known| *known == phase)
        .map_or("phase-other".to_owned(), |position| format!("phase-{position}"))
}

fn row(visit: &Visit, failover: &Failover, scale: f64) -> Markup {
    let tone = if failover.cause() == FailoverCause::Handoff { Tone::Accent } else { Tone::Warn };
    let mut end = 0.0;
    let mut bars = Vec::new();
    for phase in &failover.phases {
        let seconds = phase.duration_us as f64 / 1e6;
        let (x, width) = (end, 100.0 * seconds / scale);
        bars.push((phase, x, width, format!("{} {}", words(phase.name().as_str()), format::latency(seconds))));
        end += width;
    }
    let description: Vec<&str> = bars.iter().map(|(.., text)| text.as_str()).collect();
    html! {
        tr {
            td.nowrap { (format::time(failover.at_us)) }
            td { (partition_link(&failover.topic, PartitionNo(failover.partition))) }
            td { (widgets::badge(tone, &words(failover.cause().as_str()))) }
            td.nowrap {
                (node_name(visit, NodeId(failover.old_leader_node)))
                @if failover.withdrawn { " stayed" } @else {
                    " → " (node_name(visit, NodeId(failover.new_leader_node)))
                }
            }
            td.number { (format::latency(seconds(failover))) }
            td.wide {
                svg.phases viewBox="0 0 100 1" preserveAspectRatio="none" role="img"
                    aria-label=(description.join(", ")) {
                    @for (phase, x, width, text) in &bars {
                        rect class=(class(phase.name()))
                            x=(format!("{x:.2}")) width=(format!("{width:.2}")) height="1" {
                            title { (text) }
                        }
                    }
                }
            }
        }
    }
}
