//! Resolves the names in administrative requests.

use quorate_consensus::directory::{Directory, Partition};
use quorate_proto::ids::{NodeId, PartitionNo};
use quorate_proto::refusal::{Reason, Refusal};

/// A partition as an operator names it: the topic's full name and the partition number.
pub type PartitionName<'a> = (&'a str, PartitionNo);

/// Formats the name as `topic/number`.
pub fn label((topic, number): PartitionName<'_>) -> String {
    format!("{topic}/{}", number.get())
}

pub fn partition<'a>(directory: &'a Directory, name: PartitionName<'_>) -> Result<&'a Partition, Refusal> {
    let group = directory.topic_by_name(name.0).and_then(|topic| topic.groups.get(name.1.get() as usize));
    group.and_then(|group| directory.partition(*group)).ok_or_else(|| {
        let action = "check it with `quorate topic describe`";
        Refusal::new(Reason::UnknownTopic, "there is no such topic or partition", label(name), action)
    })
}

/// Resolves the name or number of a data node.
pub fn node(directory: &Directory, name: &str) -> Result<NodeId, Refusal> {
    directory.node_by_name(name).map(|node| node.registration.node).ok_or_else(|| {
        let names: Vec<&str> = directory.nodes().values().map(|node| node.registration.name.as_str()).collect();
        let what = format!("there is no such data node; there are {}", names.join(", "));
        Refusal::new(Reason::InvalidArgument, what, name, "name one of them")
    })
}
