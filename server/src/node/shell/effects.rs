//! Routes each of the core's effects to the part that executes it.

use quorate_consensus::effect::Note;
use quorate_consensus::envelope::{Envelope, TrafficClass};
use quorate_host::wal::WalRequest;
use quorate_node_core::node::{NodeEffect, NodeEvent};
use quorate_proto::control::OverloadLevel;
use quorate_proto::ids::{NodeId, RaftGroupId};

use super::Shell;
use crate::node::events::{ProcessEvent, ShellEvent};
use crate::storage::snapshot_parts;

impl Shell {
    /// Executes the pending effects, in order.
    pub fn execute_effects(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            self.execute(effect);
        }
        // Reuse the allocation.
        self.effects = effects;
    }

    fn execute(&mut self, effect: NodeEffect) {
        let replicas = &mut self.replicas;
        match effect {
            // The WAL.
            NodeEffect::Persist(mut write) => {
                replicas.on_persist(write.group, write.id, write.clear, &write.puts);
                write.group = replicas.storage_id(write.group);
                self.wal_requests.push(WalRequest::Persist(write));
            }
            NodeEffect::WalToken { seq } => self.wal_requests.push(WalRequest::Token { seq }),
            NodeEffect::Canary => self.wal_requests.push(WalRequest::Canary),
            NodeEffect::FetchEntries { group, from, to, max_bytes } => {
                self.wal_requests.push(WalRequest::Fetch { group: replicas.storage_id(group), from, to, max_bytes });
            }

            // Peers, and the other shards.
            NodeEffect::Send { node, class: TrafficClass::Snapshot, envelope } => self.send_snapshot(node, *envelope),
            NodeEffect::Send { node, class, envelope } => self.transport.send(node, class, envelope),
            NodeEffect::Peers(peers) => {
                self.transport.set_peers(peers.into_iter().map(|peer| (peer.node, peer.peer_address)));
            }
            NodeEffect::ShardSummary(summary) => self.mailboxes.broadcast(NodeEvent::ShardSummary(summary)),

            // Clients.
            NodeEffect::PublishAnswer { ticket, result } => {
                self.requests.answer_publish(ticket, result, self.clock.now(), |publish, result| {
                    if let Some(metrics) = replicas.metrics(publish.group) {
                        metrics.on_publish(result, publish.latency, publish.bytes);
                    }
                });
            }
            NodeEffect::EndOffsetAnswer { ticket, result } => self.requests.answer_read(ticket, result),
            NodeEffect::KeyAnswer { ticket, result } => self.requests.answer_key(ticket, result),
            NodeEffect::OffsetsAnswer { ticket, result } => self.requests.answer_offsets(ticket, result),
            NodeEffect::ProducerAnswer { ticket, result } => self.requests.answer_producer(ticket, result),

            // Replicas and their read views.
            NodeEffect::Open(assignment) => replicas.open(assignment),
            NodeEffect::Retire { group, replica } => replicas.retire(group, replica),
            NodeEffect::Append { group, entries } => self.follow_ups.extend(replicas.append(group, entries)),
            NodeEffect::View { group, view } => replicas.set_view(group, view),
            NodeEffect::ServeUntil { group, until } => replicas.set_serve_until(group, until),

            // Storage.
            NodeEffect::Checkpoint { group, index, term, state } => {
                replicas.storage().checkpoint(replicas.storage_id(group), index, term, state);
            }
            NodeEffect::SurveySegments { group, low_watermark: low, upload_start } => {
                replicas.storage().survey(replicas.storage_id(group), low, upload_start)
            }
            NodeEffect::RollSegment(group) => replicas.storage().roll(replicas.storage_id(group)),
            NodeEffect::BuildSnapshot { group, to } => {
                replicas.storage().build_snapshot(replicas.storage_id(group), to)
            }
            NodeEffect::InstallSnapshot { group, index, data, .. } => replicas.install_snapshot(group, index, data),
            NodeEffect::DiscardSnapshot { group, index } => {
                replicas.storage().discard(replicas.storage_id(group), index)
            }
            NodeEffect::IndexKeys { group, table } => replicas.key_index().put(replicas.storage_id(group), table),
            NodeEffect::FindKeys { group, lookup, locations } => {
                replicas.key_index().find(replicas.storage_id(group), lookup, locations);
            }

            // Tiered storage.
            NodeEffect::StartSegmentsAt { group, offset, digest } => {
                replicas.storage().start_at(replicas.storage_id(group), offset, digest)
            }
            NodeEffect::RemoteLog { group, log } => {
                if let Some(view) = replicas.view(group) {
                    view.set_remote(log);
                }
            }
            NodeEffect::TieringJob { group, id, job } => {
                let (Some(view), post) = (replicas.view(group), self.mailboxes.clone()) else { return };
                self.tiering.start(view.clone(), id, job, move |result| {
                    post.push(ShellEvent::Core(NodeEvent::TieringJobFinished { group, id, result: Box::new(result) }));
                });
            }

            // The observers, the disks and the process.
            NodeEffect::Session { .. }
            | NodeEffect::StoreDirectory(_)
            | NodeEffect::Settings(_)
            | NodeEffect::AccessPolicy(_)
            | NodeEffect::DiskSpaceChanged(_)
            | NodeEffect::Ballast(_)
            | NodeEffect::Reopen { .. }
            | NodeEffect::RaiseIncarnation(_)
            | NodeEffect::Fatal(_) => {
                let event = self.on_process_event(ProcessEvent::Effect(Box::new(effect)));
                self.follow_ups.extend(event);
            }

            // Logs and metrics.
            NodeEffect::Quarantined { group, reason } => {
                tracing::error!(%group, %reason, "replica quarantined: its data cannot be trusted; its files are kept");
                self.metrics.quarantined.increment(1);
            }
            NodeEffect::Note { group, note } => self.log_note(group, &note),
        }
    }

    /// Sends a snapshot message together with the files that the snapshot was built from.
    fn send_snapshot(&mut self, node: NodeId, envelope: Envelope) {
        let index = envelope.message.get_snapshot().get_metadata().index;
        let (group, to) = (envelope.group, envelope.to);
        let Some((checkpoint, files)) = self.replicas.built_snapshot(group, index) else {
            tracing::warn!(%group, %node, index, "snapshot not sent: no snapshot was built at this index");
            self.follow_ups.push(NodeEvent::SnapshotSent { group, to, ok: false });
            return;
        };
        tracing::info!(%group, %node, index, "sending a snapshot");
        self.metrics.snapshots_sent.increment(1);
        let parts = move || snapshot_parts(&checkpoint, &files).map_err(|e| e.to_string());
        self.transport.send_snapshot(node, envelope, parts);
    }

    fn log_note(&self, group: RaftGroupId, note: &Note) {
        match note {
            Note::Elected(term) => {
                tracing::info!(%group, %term, "elected leader");
                self.metrics.elections.increment(1);
            }
            Note::SteppedDown(why @ ("handoff" | "shutdown")) => tracing::info!(%group, why, "leader resigned"),
            Note::SteppedDown(why) => tracing::warn!(%group, why, "leader resigned"),
            Note::Fenced(true) => {
                tracing::warn!(%group, "fence closed: no contact with a majority");
                self.metrics.fences.increment(1);
            }
            Note::Fenced(false) => tracing::info!(%group, "fence open"),
            Note::Vetoed { rule, candidate } => {
                tracing::debug!(%group, rule, %candidate, "vote refused");
                self.metrics.vetoes.increment(1);
            }
            Note::HandoffFailed(why) => tracing::warn!(%group, why, "planned handoff aborted"),
            Note::RolledBack(reported) => tracing::error!(
                %group, %reported,
                "the log ends before an entry that this replica reported as flushed: the host was rolled back to a \
                 disk snapshot. The replica does not vote until it has caught up"
            ),
            Note::PermitSeen(epoch) => tracing::debug!(%group, %epoch, "permit seen"),
            Note::MembershipStep => tracing::info!(%group, "changing the membership"),
            Note::OverloadChanged(OverloadLevel::None) => {
                tracing::info!(%group, "the log has caught up: no longer shedding load")
            }
            Note::OverloadChanged(level) => {
                tracing::warn!(%group, refused = level.shed_priorities(), "the log is behind: degraded mode");
            }
            Note::Implausible { from, field } => {
                tracing::warn!(%group, %from, field, "refused an implausible message from a peer");
                metrics::counter!("quorate_implausible_messages_total").increment(1);
            }
            Note::Dropped(why) => tracing::debug!(%group, why, "message dropped"),
            // This is normal just after a topic is created, because the nodes get their assignments at different times.
            Note::RejectedAsStale { by } => tracing::info!(
                %group, node = %by,
                "STALE_INCARNATION: the peer does not host the addressed replica (not yet, or no longer)"
            ),
        }
    }
}
