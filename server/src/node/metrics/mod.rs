//! The metrics of a data node: this catalogue, the handles per node and per partition, and their refresh schedule.

mod group_lag;
mod node;
mod partition;
mod schedule;

use metrics::Unit;
use quorate_host::telemetry::{Metric, MetricKind};

pub(super) use group_lag::{export_group_lag, LagSample};
pub(super) use node::NodeMetrics;
pub(super) use partition::PartitionMetrics;
pub(super) use schedule::RefreshSchedule;

const fn metric(name: &'static str, kind: MetricKind, unit: Unit, help: &'static str) -> Metric {
    Metric { name, kind, unit, help }
}

use MetricKind::{Counter as C, Gauge as G, Histogram as H};

/// Every metric that is specific to a data node, with its unit and help text.
pub(super) const METRICS: &[Metric] = &[
    metric("quorate_publish_batches_total", C, Unit::Count, "Publishes answered with a receipt"),
    metric("quorate_publish_records_total", C, Unit::Count, "Records in the publishes answered with a receipt"),
    metric("quorate_publish_bytes_total", C, Unit::Bytes, "Bytes in the publishes answered with a receipt"),
    metric("quorate_publish_refused_total", C, Unit::Count, "Publishes refused, by reason"),
    metric("quorate_publish_latency_seconds", H, Unit::Seconds, "Time from arrival at the event loop to the commit"),
    metric("quorate_role", G, Unit::Count, "0 follower, 1 candidate, 2 leader, 3 quarantined"),
    metric("quorate_term", G, Unit::Count, "Raft term"),
    metric("quorate_commit_index", G, Unit::Count, "Raft commit index"),
    metric("quorate_applied_index", G, Unit::Count, "Applied index"),
    metric("quorate_high_watermark", G, Unit::Count, "Offset after the last applied record"),
    metric("quorate_serving", G, Unit::Count, "1 while the leader may serve (protocol F1)"),
    metric("quorate_lease_remaining_seconds", G, Unit::Seconds, "Time left on the lease; 0 on followers"),
    metric(
        "quorate_fence_remaining_seconds",
        G,
        Unit::Seconds,
        "Time until the leader is fenced without further contact",
    ),
    metric("quorate_contact_age_seconds", G, Unit::Seconds, "Age of the leader's contact with a majority (C2)"),
    metric(
        "quorate_replica_lag_entries",
        G,
        Unit::Count,
        "Entries that a replica is behind its leader; NaN if the leader does not know",
    ),
    metric("quorate_pending_bytes", G, Unit::Bytes, "Admitted publishes without an outcome"),
    metric("quorate_uncheckpointed_bytes", G, Unit::Bytes, "Applied log that no checkpoint covers"),
    metric("quorate_expiry_paused", G, Unit::Count, "1 while expiry is paused after a clock jump (protocol W5)"),
    metric("quorate_keys", G, Unit::Count, "Idempotency keys retained"),
    metric("quorate_keys_in_memory", G, Unit::Count, "Idempotency keys in memory; the others are in the key index"),
    metric(
        "quorate_key_window_seconds",
        G,
        Unit::Seconds,
        "Age up to which all idempotency keys are retained; NaN if none has expired yet",
    ),
    metric("quorate_degraded", G, Unit::Count, "Load shedding: 1 refuses low, 2 also normal, 3 also core priority"),
    metric("quorate_key_window_shortened", G, Unit::Count, "1 while the key window is shorter than the promised 24 h"),
    metric(
        "quorate_key_window_shrinks_total",
        C,
        Unit::Count,
        "Requests to shrink key windows because of node_keys_max",
    ),
    metric("quorate_keys_indexed_total", C, Unit::Count, "Keys moved from memory to the key index"),
    metric("quorate_keys_looked_up_total", C, Unit::Count, "Keys read from the key index"),
    metric("quorate_key_blocks_rebuilt_total", C, Unit::Count, "Key index blocks rebuilt from key runs"),
    metric("quorate_key_index_failures_total", C, Unit::Count, "Times that the key index was discarded"),
    metric("quorate_group_lag_records", G, Unit::Count, "Records that a consumer group has not acknowledged"),
    metric("quorate_group_lag_seconds", G, Unit::Seconds, "Age of a consumer group's oldest unacknowledged record"),
    metric("quorate_group_deleted_unread_records", G, Unit::Count, "Unacknowledged records that retention has deleted"),
    metric("quorate_group_deleted_unread_skipped_total", C, Unit::Count, "Such records that consumers have moved past"),
    metric("quorate_wal_queue_bytes", G, Unit::Bytes, "Bytes that wait for their flush"),
    metric("quorate_storage_queue_bytes", G, Unit::Bytes, "Bytes that wait for the storage thread"),
    metric("quorate_tail_cache_bytes", G, Unit::Bytes, "Bytes in tail caches"),
    metric("quorate_catch_up_hits_total", C, Unit::Count, "Catch-up reads served from the block cache"),
    metric("quorate_catch_up_misses_total", C, Unit::Count, "Catch-up reads that waited for a segment read"),
    metric("quorate_catch_up_read_ahead_bytes_total", C, Unit::Bytes, "Bytes read ahead for catch-up readers"),
    metric("quorate_reads_throttled", G, Unit::Count, "1 while reads are throttled because publishing is behind"),
    metric("quorate_catch_up_throttled_bytes_total", C, Unit::Bytes, "Catch-up bytes delayed by the rate limit"),
    metric("quorate_catch_up_cache_bytes", G, Unit::Bytes, "Bytes in the block cache"),
    metric(
        "quorate_catch_up_evicted_bytes_total",
        C,
        Unit::Bytes,
        "Bytes evicted from the block cache before they were read",
    ),
    metric("quorate_catch_up_readers", G, Unit::Count, "Catch-up readers being tracked"),
    metric("quorate_tiered_local_bytes", G, Unit::Bytes, "Bytes in the segments of a tiered partition; 0 on followers"),
    metric("quorate_tiered_remote_bytes", G, Unit::Bytes, "Bytes in the object store; 0 on followers"),
    metric("quorate_tiered_pending_bytes", G, Unit::Bytes, "Bytes that are not uploaded yet; 0 on followers"),
    metric(
        "quorate_tiered_upload_lag_seconds",
        G,
        Unit::Seconds,
        "Age of the oldest record that is not uploaded; 0 on followers",
    ),
    metric("quorate_tiered_failing", G, Unit::Count, "1 while the leader's work on the object store fails"),
    metric("quorate_uploads_in_flight", G, Unit::Count, "Segments that are being read for an upload, or sent"),
    metric("quorate_object_store_requests_total", C, Unit::Count, "Requests to the object store, by operation"),
    metric(
        "quorate_object_store_errors_total",
        C,
        Unit::Count,
        "Requests to the object store that failed, by operation",
    ),
    metric(
        "quorate_object_store_request_seconds",
        H,
        Unit::Seconds,
        "Duration of requests to the object store, by operation",
    ),
    metric("quorate_object_store_read_bytes_total", C, Unit::Bytes, "Bytes read from the object store"),
    metric("quorate_object_store_written_bytes_total", C, Unit::Bytes, "Bytes written to the object store"),
    metric(
        "quorate_object_store_damaged_total",
        C,
        Unit::Count,
        "Times that a committed object was found missing or corrupt",
    ),
    metric("quorate_degraded_peers", G, Unit::Count, "Peers whose links this node has found to be slow (S4)"),
    metric("quorate_leaders", G, Unit::Count, "Partitions that this node leads"),
    metric("quorate_replicas", G, Unit::Count, "Replicas that this node hosts"),
    metric("quorate_disk_ok", G, Unit::Count, "0 while the write-ahead log has failed or is stalled"),
    metric("quorate_disk_space_level", G, Unit::Count, "Disk space level: 0 sufficient, 1 low, 2 full"),
    metric("quorate_disk_free_bytes", G, Unit::Bytes, "Free bytes, by directory"),
    metric("quorate_disk_free_inodes", G, Unit::Count, "Free inodes, by directory"),
    metric("quorate_disk_ballast_bytes", G, Unit::Bytes, "Size of the ballast file, by directory"),
    metric("quorate_scrub_bytes_total", C, Unit::Bytes, "Bytes read by the scrub"),
    metric("quorate_scrub_passes_total", C, Unit::Count, "Completed passes of the scrub"),
    metric("quorate_scrub_damaged_total", C, Unit::Count, "Damaged files found by the scrub"),
    metric("quorate_elections_total", C, Unit::Count, "Elections won"),
    metric("quorate_fences_total", C, Unit::Count, "Times that a leader was fenced for lack of quorum contact"),
    metric("quorate_vetoes_total", C, Unit::Count, "Votes refused by the vote gate"),
    metric(
        "quorate_stale_messages_total",
        C,
        Unit::Count,
        "Peer messages for replicas that are not hosted here (protocol M3)",
    ),
    metric("quorate_stale_responses_total", C, Unit::Count, "Messages that a peer rejected with STALE_INCARNATION"),
    metric("quorate_quarantined_total", C, Unit::Count, "Replicas quarantined"),
    metric("quorate_snapshots_sent_total", C, Unit::Count, "Snapshots that this node began to send to a follower"),
    metric(
        "quorate_snapshot_resumed_bytes_total",
        C,
        Unit::Bytes,
        "Snapshot bytes not sent again because a transfer was resumed",
    ),
    metric("quorate_snapshots_installed_total", C, Unit::Count, "Snapshots installed"),
    metric(
        "quorate_failover_phase_seconds",
        H,
        Unit::Seconds,
        "Duration of each election phase, starting when the permit arrives",
    ),
];
