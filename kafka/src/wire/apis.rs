//! The supported APIs: their versions, and the layout of their requests (kafka.apache.org/protocol).

use kafka_protocol::messages::ApiKey;

use super::shape::Field;
use super::shape::Kind::{self, Array, Blob, Fixed, Structs, Text};

/// The array elements of a request that lists partitions.
const PARTITIONS: usize = 32_768;
/// The array elements of any other request.
const NAMES: usize = 4_096;

const I8: Kind = Fixed(1);
const I16: Kind = Fixed(2);
const I32: Kind = Fixed(4);
const I64: Kind = Fixed(8);
const UUID: Kind = Fixed(16);

const fn all(kind: Kind) -> Field {
    since(0, kind)
}

const fn since(version: i16, kind: Kind) -> Field {
    (kind, version, i16::MAX)
}

const fn until(version: i16, kind: Kind) -> Field {
    (kind, 0, version)
}

/// One API.
#[derive(Debug)]
pub(crate) struct Api {
    pub key: ApiKey,
    /// The label in metrics, and the operation in the audit log.
    pub name: &'static str,
    /// The lowest and the highest version.
    pub versions: (i16, i16),
    pub(super) elements_max: usize,
    pub(super) fields: &'static [Field],
}

macro_rules! apis {
    ($($key:ident $first:literal..=$last:literal, $elements:ident, $fields:expr;)*) => {
        /// Everything that ApiVersions advertises. The lowest versions are those of Kafka 4.
        pub(crate) const APIS: &[Api] = &[$(Api {
            key: ApiKey::$key,
            name: stringify!($key),
            versions: ($first, $last),
            elements_max: $elements,
            fields: &$fields,
        }),*];
    };
}

const PRODUCE_TOPIC: Kind = Structs(&[all(Text), all(Structs(&[all(I32), all(Blob)]))]);
const FETCH_PARTITION: Kind = Structs(&[all(I32), since(9, I32), all(I64), since(12, I32), since(5, I64), all(I32)]);
const FETCH_TOPIC: Kind = Structs(&[until(12, Text), since(13, UUID), all(FETCH_PARTITION)]);
const FORGOTTEN_TOPIC: Kind = Structs(&[until(12, Text), since(13, UUID), all(Array(&I32))]);
const LIST_TOPIC: Kind = Structs(&[all(Text), all(Structs(&[all(I32), since(4, I32), all(I64)]))]);
const EPOCH_TOPIC: Kind = Structs(&[all(Text), all(Structs(&[all(I32), all(I32), all(I32)]))]);
const COMMIT_TOPIC: Kind = Structs(&[all(Text), all(Structs(&[all(I32), all(I64), since(6, I32), all(Text)]))]);
const OFFSETS_TOPIC: Kind = Structs(&[all(Text), all(Array(&I32))]);
const OFFSETS_GROUP: Kind = Structs(&[all(Text), since(9, Text), since(9, I32), all(OFFSETS_TOPIC)]);
const NAMED_BLOBS: Kind = Structs(&[all(Text), all(Blob)]);
const CONFIGS: Kind = Structs(&[all(Text), all(Text)]);
const CONFIG_CHANGES: Kind = Structs(&[all(Text), all(I8), all(Text)]);
const REPLICAS: Kind = Structs(&[all(I32), all(Array(&I32))]);

apis! {
    Produce 3..=11, PARTITIONS, [all(Text), all(I16), all(I32), all(PRODUCE_TOPIC)];
    Fetch 4..=16, PARTITIONS, [
        until(14, I32), all(I32), all(I32), all(I32), all(I8), since(7, I32), since(7, I32),
        all(FETCH_TOPIC), since(7, FORGOTTEN_TOPIC), since(11, Text),
    ];
    ListOffsets 1..=8, PARTITIONS, [all(I32), since(2, I8), all(LIST_TOPIC)];
    Metadata 0..=12, PARTITIONS, [all(Structs(&[since(10, UUID), all(Text)])), since(4, I8), (I8, 8, 10), since(8, I8)];
    OffsetCommit 2..=9, PARTITIONS, [all(Text), all(I32), all(Text), since(7, Text), until(4, I64), all(COMMIT_TOPIC)];
    OffsetFetch 1..=9, PARTITIONS, [until(7, Text), until(7, OFFSETS_TOPIC), since(8, OFFSETS_GROUP), since(7, I8)];
    FindCoordinator 0..=4, NAMES, [until(3, Text), since(1, I8), since(4, Array(&Text))];
    JoinGroup 0..=9, NAMES, [
        all(Text), all(I32), since(1, I32), all(Text), since(5, Text), all(Text), all(NAMED_BLOBS), since(8, Text),
    ];
    Heartbeat 0..=4, NAMES, [all(Text), all(I32), all(Text), since(3, Text)];
    LeaveGroup 0..=5, NAMES, [all(Text), until(2, Text), since(3, Structs(&[all(Text), all(Text), since(5, Text)]))];
    SyncGroup 0..=5, NAMES, [
        all(Text), all(I32), all(Text), since(3, Text), since(5, Text), since(5, Text), all(NAMED_BLOBS),
    ];
    DescribeGroups 0..=5, NAMES, [all(Array(&Text)), since(3, I8)];
    ListGroups 0..=5, NAMES, [since(4, Array(&Text)), since(5, Array(&Text))];
    SaslHandshake 0..=1, NAMES, [all(Text)];
    ApiVersions 0..=4, NAMES, [since(3, Text), since(3, Text)];
    CreateTopics 2..=7, NAMES, [
        all(Structs(&[all(Text), all(I32), all(I16), all(REPLICAS), all(CONFIGS)])), all(I32), all(I8),
    ];
    DeleteTopics 1..=6, NAMES, [since(6, Structs(&[all(Text), all(UUID)])), until(5, Array(&Text)), all(I32)];
    InitProducerId 0..=4, NAMES, [all(Text), all(I32), since(3, I64), since(3, I16)];
    OffsetForLeaderEpoch 2..=4, PARTITIONS, [since(3, I32), all(EPOCH_TOPIC)];
    DescribeConfigs 1..=4, NAMES, [all(Structs(&[all(I8), all(Text), all(Array(&Text))])), all(I8), since(3, I8)];
    AlterConfigs 0..=2, NAMES, [all(Structs(&[all(I8), all(Text), all(CONFIGS)])), all(I8)];
    SaslAuthenticate 0..=2, NAMES, [all(Blob)];
    DeleteGroups 0..=2, NAMES, [all(Array(&Text))];
    IncrementalAlterConfigs 0..=1, NAMES, [all(Structs(&[all(I8), all(Text), all(CONFIG_CHANGES)])), all(I8)];
    OffsetDelete 0..=0, PARTITIONS, [all(Text), all(Structs(&[all(Text), all(Structs(&[all(I32)]))]))];
    DescribeCluster 0..=1, NAMES, [all(I8), since(1, I8)];
}
