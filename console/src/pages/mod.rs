//! The pages and their actions.
//!
//! - `overview.rs`, `health.rs`: the first page, and its sentence on the cluster's health.
//! - `topics.rs`, `partition.rs`: topics and their partitions; one partition's replicas and the handoff.
//! - `tiering.rs`: the card on tiered storage, which both of them show.
//! - `messages.rs`, `record.rs`: the message browser; one record with its trace.
//! - `groups.rs`, `dead_letters.rs`, `reset.rs`: consumer groups and their actions.
//! - `nodes.rs`: nodes with the drain, and clients.
//! - `failovers.rs`, `tasks.rs`, `audit.rs`, `drills.rs`: what has happened.

mod audit;
mod dead_letters;
mod drills;
mod failovers;
mod groups;
mod health;
mod messages;
mod nodes;
mod overview;
mod partition;
mod record;
mod reset;
mod tasks;
mod tiering;
mod topics;

use std::sync::Arc;

use axum::routing::get;
use axum::Router;
use maud::{html, Markup};
use quorate_client::{NodeId, PartitionNo};

use crate::http::{action, download, page, preview};
use crate::view::format;
use crate::visit::Visit;
use crate::Console;

pub fn routes() -> Router<Arc<Console>> {
    Router::new()
        .route("/", page(overview::show))
        .route("/lag", page(overview::lagging_groups))
        .route("/topics", page(topics::list).merge(action(topics::create)))
        .route("/topics/{namespace}/{topic}", page(topics::show))
        .route("/topics/{namespace}/{topic}/messages", page(messages::browse))
        .route("/topics/{namespace}/{topic}/{partition}", page(partition::show).merge(action(partition::hand_off)))
        .route("/topics/{namespace}/{topic}/{partition}/{offset}", page(record::show))
        .route("/topics/{namespace}/{topic}/{partition}/{offset}/value", download(record::value))
        .route("/groups", page(groups::list))
        .route("/groups/{group}", page(groups::show))
        .route("/groups/{group}/dead-letters", page(dead_letters::list).merge(action(dead_letters::retry)))
        .route("/groups/{group}/reset-preview", preview(reset::preview))
        .route("/groups/{group}/reset", action(reset::execute))
        .route("/nodes", page(nodes::list).merge(action(nodes::drain)))
        .route("/clients", page(nodes::clients))
        .route("/failovers", page(failovers::list))
        .route("/tasks", page(tasks::list))
        .route("/audit", page(audit::list))
        .route("/drills", page(drills::list))
        .route("/drills/{number}", get(drills::report))
}

/// `topic` is a full name.
fn partition_link(topic: &str, partition: PartitionNo) -> Markup {
    let partition = partition.get();
    html! { a href={ "/topics/" (topic) "/" (partition) } { (format::topic(topic)) "/" (partition) } }
}

fn node_name(visit: &Visit, id: NodeId) -> String {
    match visit.client().routes().nodes.get(&id) {
        Some(node) => node.name.clone(),
        None if id == NodeId::ZERO => format::NONE.to_owned(),
        None => id.to_string(),
    }
}
