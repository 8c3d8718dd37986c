//! The help texts of the listener's metrics.

use metrics::Unit;
use quorate_host::telemetry::MetricKind::{Counter, Gauge};
use quorate_host::telemetry::{Metric, MetricKind};

const fn count(name: &'static str, kind: MetricKind, help: &'static str) -> Metric {
    Metric { name, kind, unit: Unit::Count, help }
}

pub(crate) const METRICS: &[Metric] = &[
    count("quorate_kafka_requests_total", Counter, "Requests from Kafka clients, by API"),
    count("quorate_kafka_produce_errors_total", Counter, "Kafka batches that were answered with an error"),
    count("quorate_kafka_sequence_gaps_total", Counter, "Times that a Kafka producer went on after abandoned batches"),
    count("quorate_kafka_connections_closed_total", Counter, "Kafka connections that the node closed, by reason"),
    count("quorate_kafka_groups", Gauge, "Groups of Kafka clients that this node coordinates"),
    count("quorate_kafka_group_members", Gauge, "Members of the groups that this node coordinates"),
    count("quorate_kafka_rebalances_total", Counter, "Generations that groups of Kafka clients have begun"),
];
