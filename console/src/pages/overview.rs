//! The first page: health, traffic, nodes and the groups that lag most.

use std::collections::BTreeMap;

use maud::{html, Markup};
use quorate_client::admin::{NodeDescription, NodeRole};
use quorate_client::Refusal;

use super::{groups, health, nodes};
use crate::traffic::{Sample, Traffic};
use crate::view::chart::{self, Series};
use crate::view::format::{self, count, NONE};
use crate::view::{widgets, Page};
use crate::visit::Visit;

/// The number of groups on the overview.
const GROUPS_MAX: usize = 5;
/// Samples that are more seconds apart than this are not connected. An older sample is not shown as current.
const GAP_SECONDS: f64 = 20.0;

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let reader = visit.reader();
    // Listing the nodes needs `describe` on the cluster, which the shared samples need too.
    let (listed, why) = tokio::try_join!(reader.list_nodes(), reader.explain_cluster())?;
    let samples = Traffic::view(&visit.console, &visit.session);
    let content = html! {
        (health::banner(&why, &listed.nodes))
        div #traffic .columns { (throughput(&samples)) (latency(&samples)) }
        div #placement .columns {
            (widgets::card("Nodes by fault domain", &fault_domains(&listed.nodes)))
            section.card {
                h2 { "Groups that lag most" }
                // Lag comes from the partitions' leaders. Its own request keeps a failover from delaying the rest.
                div #lag data-refresh-ms="3000" data-source="/lag" { (widgets::empty("Loading…")) }
            }
        }
        (widgets::unless_authoritative(why.authoritative))
    };
    Ok(Page::new("Overview", content).live(1))
}

pub async fn lagging_groups(visit: Visit) -> Result<Page, Refusal> {
    let all = groups::by_lag(&visit).await?;
    let rows =
        all.iter().take(GROUPS_MAX).map(|group| html! { tr { (groups::name_cell(group)) (groups::lag_cells(group)) } });
    Ok(Page::new(
        "Groups that lag most",
        widgets::table(&["Group", "#Lag", "#Oldest unacknowledged"], rows, groups::NO_GROUPS),
    ))
}

fn series(class: &'static str, samples: &[Sample], value: impl Fn(&Sample) -> Option<f64>) -> Series {
    let mut points: Vec<(f64, Option<f64>)> = Vec::new();
    for sample in samples {
        let age = sample.at.elapsed().as_secs_f64();
        if points.last().is_some_and(|(previous, _)| previous - age > GAP_SECONDS) {
            points.push((age, None));
        }
        points.push((age, value(sample)));
    }
    Series { class, points }
}

fn current(samples: &[Sample]) -> Option<&Sample> {
    samples.last().filter(|sample| sample.at.elapsed().as_secs_f64() < GAP_SECONDS)
}

fn throughput(samples: &[Sample]) -> Markup {
    let lines = [series("first", samples, |sample| Some(sample.records_per_second))];
    let label = |rate: f64| if rate < 10_000.0 { count(rate as u64) } else { format!("{}k", rate / 1e3) };
    let content = html! {
        div.reading {
            @if let Some(sample) = current(samples) {
                span { strong #rate { (count(sample.records_per_second.round() as u64)) } " records/s" }
                span { strong { (format::bytes(sample.bytes_per_second)) } " per second" }
            } @else {
                span { strong { (NONE) } " waiting for the data nodes' metrics" }
            }
        }
        (chart::lines("Acknowledged records per second", &lines, 10.0, label))
    };
    widgets::card("Throughput", &content)
}

fn latency(samples: &[Sample]) -> Markup {
    let lines = [
        series("second", samples, |sample| sample.latency.map(|(_, p99)| p99)),
        series("first", samples, |sample| sample.latency.map(|(median, _)| median)),
    ];
    let content = html! {
        div.reading {
            @if let Some((median, p99)) = current(samples).and_then(|sample| sample.latency) {
                span { strong { (format::latency(median)) } " " span.key.first { "median" } }
                span { strong { (format::latency(p99)) } " " span.key.second { "p99" } }
            } @else {
                span { strong { (NONE) } " no acknowledgements" }
            }
        }
        (chart::lines("Median and 99th percentile of the latency", &lines, 0.002, format::latency))
    };
    widgets::card("Acknowledgement latency", &content)
}

fn fault_domains(all: &[NodeDescription]) -> Markup {
    let (servers, observers): (Vec<_>, Vec<_>) = all.iter().partition(|node| node.role == NodeRole::Server);
    let mut domains = BTreeMap::<&str, Vec<&NodeDescription>>::new();
    for node in servers {
        domains.entry(&node.fault_domain).or_default().push(node);
    }
    html! {
        div.domains {
            @for (domain, members) in domains {
                div.domain {
                    h3 { (domain) }
                    @for node in members {
                        a.node href="/nodes" {
                            div { strong { (node.name) } (nodes::state_badge(node)) }
                            progress value=(node.leaders) max=(node.replicas.max(1)) aria-hidden="true" {}
                            span.muted { "leads " (node.leaders) " of " (node.replicas) }
                        }
                    }
                }
            }
        }
        div.observers {
            @for node in observers { span { (node.name) " " (nodes::state_badge(node)) } }
        }
    }
}
