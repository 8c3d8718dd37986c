//! One partition: why it is in its state, its replicas, and the handoff of its leadership.

use maud::{html, Markup};
use quorate_client::admin::{ReplicaDescription, ReplicaState};
use quorate_client::Refusal;

use super::{health, tiering, topics};
use crate::view::format::{self, count, NONE};
use crate::view::{widgets, Page};
use crate::visit::Visit;

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let (topic, number, reader) = (visit.topic()?, visit.partition()?, visit.reader());
    let (partition, why) =
        tokio::try_join!(reader.describe_partition(&topic, number), reader.explain_partition(&topic, number))?;
    let rows = partition.replicas.iter().map(|replica| {
        html! {
            tr id={ "replica-" (replica.replica) } {
                td { strong { (replica.node_name) } }
                td { (widgets::badge(topics::replica_tone(replica), replica.state.as_str())) }
                td { (replica.disk_problem().unwrap_or(NONE)) }
                td.number { (count(replica.last_index)) }
                td.number { (count(replica.lag)) }
                td.number { @if replica.state == ReplicaState::Follower { (handoff_button(&visit, replica)) } }
            }
        }
    });
    let headings = ["Node", "State", "Disk warning", "#Last index", "#Lag in entries", "#Action"];
    let content = html! {
        (widgets::figures(&[
            ("Leader", partition.leader.as_deref().unwrap_or(NONE).to_owned()),
            ("Epoch", partition.leader_epoch.get().to_string()),
            ("First offset", count(partition.low_watermark.get())),
            ("End offset", count(partition.high_watermark.get())),
        ]))
        (widgets::card("Replicas", &widgets::table(&headings, rows, "")))
        (tiering::card(None, std::slice::from_ref(&partition)))
        (widgets::card("State", &html! {
            div.body {
                @for explanation in &why.explanations { (health::explanation(explanation)) }
                (widgets::facts(&[
                    ("Pinned to", partition.pinned_to.clone().unwrap_or_default()),
                    ("Refuses", partition.shed_priorities.refused().unwrap_or_default().to_owned()),
                    ("Oldest record", format::time(partition.oldest_record_at.unwrap_or_default().0)),
                    ("Digest", partition.digest.clone().unwrap_or_default()),
                ]))
            }
        }))
        (widgets::unless_authoritative(partition.authoritative))
    };
    let path = format!("/topics/{topic}");
    let browse = html! { a.button.primary href={ (path) "/messages?partition=" (number.get()) } { "Browse messages" } };
    let page = Page::new(format!("Partition {}", number.get()), content).tools(browse);
    Ok(page.below("Topics", "/topics").below(format::topic(&topic), path).live(1))
}

fn handoff_button(visit: &Visit, replica: &ReplicaDescription) -> Markup {
    let name = &replica.node_name;
    let question = format!("Hand the leadership over to {name}? Publishes wait briefly, and none fails.");
    let fields =
        html! { (widgets::hidden("node", name)) button.small aria-label={ "Make leader: " (name) } { "Make leader" } };
    widgets::form(visit, &visit.path, Some(&question), &fields)
}

pub async fn hand_off(visit: Visit) -> Result<String, Refusal> {
    let (topic, number) = (visit.topic()?, visit.partition()?);
    let node = visit.params.text("node");
    visit.client().admin().handoff(&topic, number, node).await?;
    Ok(format!("{node} now leads {}/{}.", format::topic(&topic), number.get()))
}
