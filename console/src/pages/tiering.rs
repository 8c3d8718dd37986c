//! Where the partitions of a tiered topic have their records.

use std::collections::BTreeSet;

use maud::{html, Markup};
use quorate_client::admin::{PartitionDescription, TieringStatus};
use quorate_proto::control::Retention;

use super::partition_link;
use crate::view::format::{self, count, sentence};
use crate::view::{widgets, Tone};

/// The card shows this many different errors.
const ERRORS_MAX: usize = 3;

/// Empty unless the topic is tiered, or was. `retention` is the topic's, if the page has it.
pub fn card(retention: Option<Retention>, partitions: &[PartitionDescription]) -> Markup {
    let reported: Vec<(&PartitionDescription, &TieringStatus)> =
        partitions.iter().filter_map(|partition| Some((partition, partition.tiering.as_ref()?))).collect();
    if reported.is_empty() && !retention.is_some_and(|retention| retention.tiered) {
        return html! {};
    }
    let errors: BTreeSet<&str> = reported.iter().filter_map(|(_, status)| status.error.as_deref()).collect();
    let rows = reported.iter().map(|&(partition, status)| row(partition, status));
    let headings = ["Partition", "#Local", "#From offset", "#Remote", "#Up to offset", "#Not uploaded", "#Upload lag"];
    let content = html! {
        @if retention.is_some() || !errors.is_empty() {
            div.body {
                @if let Some(retention) = retention { p { "Uploads are " (retention.describe_tiering()) "." } }
                @for error in errors.iter().take(ERRORS_MAX) { (widgets::notice(Tone::Bad, &sentence(error))) }
            }
        }
        (widgets::table(&headings, rows, "No leader has reported yet."))
    };
    widgets::card("Tiered storage", &content)
}

fn row(partition: &PartitionDescription, status: &TieringStatus) -> Markup {
    let lag = (status.pending_bytes > 0).then(|| status.upload_lag(partition.as_of));
    html! {
        tr {
            td {
                (partition_link(&partition.topic, partition.partition))
                @if status.error.is_some() { " " (widgets::badge(Tone::Bad, "failing")) }
            }
            td.number { (format::bytes(status.local_bytes as f64)) }
            td.number { (count(status.local_start.get())) }
            td.number { (format::bytes(status.remote_bytes as f64)) }
            td.number { (count(status.remote_end.get())) }
            td.number { (format::bytes(status.pending_bytes as f64)) }
            td.number { (format::age(lag)) }
        }
    }
}
