//! Data nodes and observers, the drain, and the clients that are connected.

use maud::{html, Markup};
use quorate_client::admin::{NodeDescription, NodeHealth, NodeRole, NodeStatus};
use quorate_client::Refusal;

use crate::params::invalid;
use crate::view::format::count;
use crate::view::{widgets, Page, Tone};
use crate::visit::Visit;

pub async fn list(visit: Visit) -> Result<Page, Refusal> {
    let listed = visit.reader().list_nodes().await?;
    let (servers, observers): (Vec<_>, Vec<_>) = listed.nodes.iter().partition(|node| node.role == NodeRole::Server);
    let common = |node: &NodeDescription| {
        html! {
            td { strong { (node.name) } } td { (state_badge(node)) } td { code { (node.address) } } td {
                (node.version)
            }
        }
    };
    let servers = servers.into_iter().map(|node| {
        html! {
            tr id={ "node-" (node.id.get()) } {
                (common(node))
                td { (node.fault_domain) }
                td.number { (node.leaders) }
                td.number { (node.replicas) }
                td.number { (drain_button(&visit, node)) }
            }
        }
    });
    let headings = ["Node", "State", "Address", "Version", "Fault domain", "#Leaders", "#Replicas", "#Action"];
    let observers = observers.into_iter().map(|node| html! { tr { (common(node)) } });
    let content = html! {
        (widgets::card("Data nodes", &widgets::table(&headings, servers, "No data node has registered.")))
        (widgets::card("Observers", &widgets::table(&["Observer", "State", "Address", "Version"], observers, "")))
        (widgets::unless_authoritative(listed.authoritative))
    };
    Ok(Page::new("Nodes", content).live(1))
}

pub fn state_badge(node: &NodeDescription) -> Markup {
    let (tone, text) = match (node.health, node.disk_problem()) {
        (NodeHealth::Dead, _) => (Tone::Bad, "dead"),
        (NodeHealth::Up, Some(problem)) => (Tone::Bad, problem),
        (NodeHealth::Up, None) => match node.state {
            NodeStatus::Active => (Tone::Good, "up"),
            NodeStatus::Follower => (Tone::Good, "follower"),
            NodeStatus::Leader => (Tone::Accent, "leader"),
            _ => (Tone::Warn, node.state_text()),
        },
        (health, _) => (Tone::Warn, health.as_str()),
    };
    widgets::badge(tone, text)
}

fn drain_button(visit: &Visit, node: &NodeDescription) -> Markup {
    let (verb, effect) = match node.state {
        NodeStatus::Draining => ("Undrain", "It can then lead partitions again."),
        _ => ("Drain", "It hands over all its leaderships and receives no new ones."),
    };
    let fields = html! {
        (widgets::hidden("node", &node.name))
        (widgets::hidden("verb", verb))
        button.small aria-label={ (verb) " " (node.name) } { (verb) }
    };
    widgets::form(visit, "/nodes", Some(&format!("{verb} {}? {effect}", node.name)), &fields)
}

pub async fn drain(visit: Visit) -> Result<String, Refusal> {
    let admin = visit.client().admin();
    let node = visit.params.text("node");
    match visit.params.text("verb") {
        "Drain" => Ok(format!("{} is handing over its leaderships.", admin.drain_node(node).await?.name)),
        "Undrain" => Ok(format!("{} is no longer draining.", admin.undrain_node(node).await?.name)),
        _ => Err(invalid("the form names no action", "reload the page")),
    }
}

pub async fn clients(visit: Visit) -> Result<Page, Refusal> {
    let listed = visit.reader().list_nodes().await?;
    let rows = listed.clients.iter().map(|clients| {
        html! {
            tr {
                td { strong { (if clients.version.is_empty() { "unknown" } else { &clients.version }) } }
                td.number { (clients.protocol_version) }
                td.number { (count(clients.count.into())) }
                td { @for id in clients.client_ids.iter().filter(|id| !id.is_empty()) { code.chip { (id) } " " } }
            }
        }
    });
    let headings = ["Version", "#Protocol", "#Clients", "Some of their IDs"];
    let content = html! {
        (widgets::card("Clients by version", &widgets::table(&headings, rows, "No client is connected.")))
        p.muted {
            "These clients watch the routes at an observer. Kafka clients do not, so they are not listed."
        }
    };
    Ok(Page::new("Clients", content).live(3))
}
