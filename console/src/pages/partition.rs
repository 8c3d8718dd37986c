//! One partition: why it is in its state, its replicas, and the handoff of its leadership.

use maud::{html, Markup};
use quorate_client::Refusal;
use quorate_proto::v1::ReplicaDescription;

use super::{health, tiering, topics};
use crate::http::Visit;
use crate::view::format::{self, count, NONE};
use crate::view::{widgets, Page};

pub async fn show(visit: Visit) -> Result<Page, Refusal> {
    let (topic, number, reader) = (visit.topic()?, visit.partition()?, visit.reader());
    let (partition, why) =
        tokio::try_join!(reader.describe_partition(&topic, number), reader.explain(Some(&topic), Some(number)))?;
    let rows = partition.replicas.iter().map(|replica| {
        html! {
            tr id={ "replica-" (replica.replica) } {
                td { strong { (replica.node_name) } }
                td { (widgets::badge(topics::replica_tone(replica), &replica.state)) }
                td { (if replica.disk.is_empty() { NONE } else { &replica.disk }) }
                td.number { (count(replica.last_index)) }
                td.number { (count(replica.lag)) }
                td.number { @if replica.state == "follower" { (handoff_button(&visit, replica)) } }
            }
        }
    });
    let headings = ["Node", "State", "Disk warning", "#Last index", "#Lag in entries", "#Action"];
    let content = html! {
        (widgets::figures(&[
            ("Leader", if partition.leader.is_empty() { NONE.to_owned() } else { partition.leader.clone() }),
            ("Epoch", partition.epoch.to_string()),
            ("First offset", count(partition.low_watermark)),
            ("End offset", count(partition.high_watermark)),
        ]))
        (widgets::card("Replicas", &widgets::table(&headings, rows, "")))
        (tiering::card(None, std::slice::from_ref(&partition)))
        (widgets::card("State", &html! {
            div.body {
                @for explanation in &why.explanations { (health::explanation(explanation)) }
                (widgets::facts(&[
                    ("Pinned to", partition.pinned_to.clone()),
                    ("Refuses", partition.shed_priorities.clone()),
                    ("Oldest record", format::time(partition.oldest_record_us)),
                    ("Digest", partition.digest.clone()),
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
    let partition = visit.client().admin().handoff(&topic, number, visit.params.text("node"), false).await?;
    Ok(format!("{} now leads {}/{}.", partition.leader, format::topic(&topic), number.get()))
}
