//! Consumer groups with their members and lag.

use std::cmp::Reverse;
use std::time::Duration;

use maud::{html, Markup};
use quorate_client::admin::{GroupPartition, GroupState, GroupStatus, MemberDescription};
use quorate_client::Refusal;

use super::{partition_link, reset};
use crate::view::format::{self, count, plural, NONE};
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

pub const NO_GROUPS: &str = "There are no consumer groups that you may see.";

/// All groups. Those whose lag is unknown come first, and then those with the oldest unacknowledged record.
pub async fn by_lag(visit: &Visit) -> Result<Vec<GroupStatus>, Refusal> {
    let mut groups = visit.reader().describe_groups().await?;
    groups.sort_by_cached_key(|group| Reverse((group.lag().is_err(), oldest(group), group.lag().ok())));
    Ok(groups)
}

fn oldest(group: &GroupStatus) -> Option<Duration> {
    group.partitions.iter().filter_map(|partition| partition.progress.as_ref().ok()?.lag_age).max()
}

fn lag(group: &GroupStatus) -> String {
    group.lag().map_or_else(|_| "unknown".to_owned(), count)
}

pub fn name_cell(group: &GroupStatus) -> Markup {
    let name = &group.description.name;
    html! { td { a href={ "/groups/" (name) } { strong { (name) } } } }
}

pub fn lag_cells(group: &GroupStatus) -> Markup {
    html! { td.number { (lag(group)) } td.number { (format::age(oldest(group))) } }
}

fn state(group: &GroupStatus) -> (Tone, &'static str) {
    let tone = match group.description.state {
        GroupState::Stable => Tone::Good,
        GroupState::Empty => Tone::Plain,
        _ => Tone::Warn,
    };
    (tone, group.description.state.as_str())
}

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let groups = visit.reader().describe_groups().await?;
    let (shown, pager) = widgets::paged(&visit, &groups);
    let rows = shown.iter().map(|group| {
        let (description, (tone, state)) = (&group.description, state(group));
        html! {
            tr {
                (name_cell(group))
                td {
                    (widgets::badge(tone, state))
                    @if description.kafka_coordinator.is_some() { " " (widgets::badge(Tone::Plain, "Kafka")) }
                }
                td {
                    @for topic in &description.topics {
                        a href={ "/topics/" (topic.topic) } { (format::topic(&topic.topic)) } " "
                    }
                }
                td.number { (description.members.len()) }
                (lag_cells(group))
            }
        }
    });
    let headings = ["Group", "State", "Topics", "#Members", "#Lag", "#Oldest unacknowledged"];
    Ok(Page::new("Groups", html! { section.card { (widgets::table(&headings, rows, NO_GROUPS)) (pager) } }).live(3))
}

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let (name, reader) = (visit.params.text("group"), visit.reader());
    let group = reader.describe_group(name).await?;
    let dead_letters =
        reader.dead_letters(name).await.map_or("unknown".to_owned(), |queue| count(queue.unsettled().count()));
    let members = group.description.members.iter().map(member_row);
    let member_headings = ["Member", "Principal", "Topic", "#Partitions", "#Last heartbeat"];
    let (shown, pager) = widgets::paged(&visit, &group.partitions);
    let headings = ["Partition", "Owner", "#Offset", "#End offset", "#Lag", "#Oldest unacknowledged", "#Retrying"];
    let partitions = widgets::table(&headings, shown.iter().map(partition_row), "The group has no topics.");
    let content = html! {
        (widgets::figures(&[
            ("State", state(&group).1.to_owned()),
            ("Lag", lag(&group)),
            ("Oldest unacknowledged", format::age(oldest(&group))),
            ("Dead letters", dead_letters),
        ]))
        (widgets::card("Members", &widgets::table(&member_headings, members, "The group has no members.")))
        (widgets::card("Partitions", &html! { (partitions) (pager) }))
    };
    let tools = html! {
        a.button href={ (visit.path) "/dead-letters" } { "Dead letters" }
        (widgets::dropdown("Reset offsets", &reset::form(&visit, &group.description)))
    };
    Ok(Page::new(name, content).below("Groups", "/groups").tools(tools).live(2))
}

fn member_row(member: &MemberDescription) -> Markup {
    html! {
        tr {
            td {
                strong { (member.name) }
                @if !member.slow.is_empty() {
                    " " (widgets::badge(Tone::Warn, &plural(member.slow.len() as u64, "slow record")))
                }
            }
            td { (member.principal) }
            td { (format::topic(&member.topic)) }
            td.number { (member.partitions.len()) }
            td.number { (format::age(Some(member.silent_for))) " ago" }
        }
    }
}

fn partition_row(partition: &GroupPartition) -> Markup {
    html! {
        tr {
            td { (partition_link(&partition.topic, partition.partition)) }
            @match &partition.progress {
                Ok(progress) => {
                    td { (progress.owner.as_deref().unwrap_or(NONE)) }
                    td.number {
                        @if progress.is_trimmed() { (widgets::badge(Tone::Bad, "deleted by retention")) " " }
                        (progress.offset.map_or(NONE.to_owned(), |offset| count(offset.get())))
                    }
                    td.number { (count(progress.high_watermark.get())) }
                    td.number { (progress.lag.map_or("unknown".to_owned(), count)) }
                    td.number { (format::age(progress.lag_age)) }
                    td.number { (progress.retries.len() + progress.requeued.len()) }
                }
                Err(refusal) => td.muted colspan="6" { (format::sentence(&refusal.message)) },
            }
        }
    }
}
