//! What a node's core wants of the key index: keys that do not fit into memory go there, and are looked up there.

use std::sync::Arc;

use quorate_proto::ids::GroupId;
use quorate_proto::time::BootTime;

use crate::node::core::NodeCore;
use crate::node::effect::{KeyQuestion, NodeEffect};
use crate::node::partition_replica::{PartitionReplica, Turn};
use crate::node::read::refuse_read;
use crate::node::refuse;
use crate::partition::{KeyBlock, KeyPlace, KeysFound};
use crate::policy::Policy;

/// Questions and tables under way.
#[derive(Debug)]
pub(crate) struct KeyIndex {
    asked: KeyQuestion,
    indexing: bool,
}

impl KeyIndex {
    /// `first`: above every question that another replica of the group asked here.
    pub(crate) fn new(first: u64) -> Self {
        Self { asked: KeyQuestion(first), indexing: false }
    }
}

impl<P: Policy> NodeCore<P> {
    /// While the node holds too many, partitions at rest too give up what is more than their share.
    pub(crate) fn index_idle_keys(&mut self, now: BootTime, out: &mut Vec<NodeEffect>) {
        if self.totals.keys <= self.config.limits.node_keys_in_memory {
            return;
        }
        let most = self.keys_in_memory_max();
        let live = self.partitions.iter().filter_map(|(group, hosted)| Some((*group, hosted.live()?)));
        let over =
            live.filter(|(_, partition)| partition.machine.keys_in_memory() > most && !partition.key_index.indexing);
        for group in over.map(|(group, _)| group).collect::<Vec<_>>() {
            // Whoever is looked at does so.
            self.visit(group, now, out, |_, _| {});
        }
    }

    pub(crate) fn keys_indexed(
        &mut self,
        group: GroupId,
        block: Arc<KeyBlock>,
        now: BootTime,
        out: &mut Vec<NodeEffect>,
    ) {
        self.visit(group, now, out, |partition, _| {
            partition.key_index.indexing = false;
            // False where the keys left the window meanwhile, or a snapshot took the machine's place.
            partition.machine.indexed(block);
        });
    }
}

impl<P: Policy> PartitionReplica<P> {
    /// Hands the oldest keys over if more than `most` are in memory.
    pub(crate) fn index_surplus(&mut self, most: usize, turn: &mut Turn<'_>) {
        if self.key_index.indexing || self.failed.is_some() {
            return;
        }
        if let Some(table) = self.machine.surplus_keys(most) {
            self.key_index.indexing = true;
            turn.out.push(NodeEffect::IndexKeys { group: self.group(), table });
        }
    }

    pub(crate) fn ask_index(&mut self, places: Vec<KeyPlace>, turn: &mut Turn<'_>) -> KeyQuestion {
        let question = KeyQuestion(self.key_index.asked.0 + 1);
        self.key_index.asked = question;
        turn.out.push(NodeEffect::FindKeys { group: self.group(), question, places });
        question
    }

    /// The index answered about the key of a read: it may be told now, if this replica still serves.
    pub(crate) fn read_key_found(&mut self, question: KeyQuestion, found: KeysFound, turn: &mut Turn<'_>) {
        let Some((read, mut known)) = self.reads.found(question) else { return };
        if found.is_empty() {
            // The window moved on meanwhile, and with it what lies where.
            refuse_read(&read, refuse::keys_moved(&self.assignment), turn);
            return;
        }
        known.extend(found);
        self.answer_read(read, known, turn);
    }
}
