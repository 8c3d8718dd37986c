//! Converts protobuf responses to the SDK's own types. The trait is private, so protobuf stays out of the public API.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::enums::*;
use quorate_proto::ids::*;
use quorate_proto::time::LogTime;

/// Converts a field or a message. Where the wire has a value for "none", such as 0, the result is an `Option`.
pub(crate) trait FromWire<W> {
    fn from_wire(wire: W) -> Self;
}

pub(crate) fn from_wire<W, T: FromWire<W>>(wire: W) -> T {
    T::from_wire(wire)
}

/// Implements [`FromWire`] for a struct. Each `field` is converted from the wire's field of the same name, or of the
/// name after its colon.
macro_rules! fields {
    ($wire:ty => $own:ident { $($field:ident $(: $source:ident)?),+ $(,)? }) => {
        impl $crate::net::wire::FromWire<$wire> for $own {
            fn from_wire(wire: $wire) -> Self {
                Self { $($field: $crate::net::wire::from_wire(fields!(@take wire $($source)? $field))),+ }
            }
        }
    };
    (@take $wire:ident $source:ident $($field:ident)?) => {
        $wire.$source
    };
}
pub(crate) use fields;

/// Implements [`FromWire`] for several types with one expression.
macro_rules! values {
    ($($own:ty),+: |$value:ident: $wire:ty| $convert:expr) => {
        $(impl FromWire<$wire> for $own {
            fn from_wire($value: $wire) -> Self {
                $convert
            }
        })+
    };
}

values!(bool: |value: bool| value);
values!(u32: |number: u32| number);
values!(u64: |number: u64| number);
values!(String: |text: String| text);
values!(Option<String>: |text: String| Some(text).filter(|text| !text.is_empty()));
values!(PartitionNo, ProducerEpoch: |number: u32| Self(number));
values!(GroupEpoch, NodeId, Offset, Sequence, TaskId, Term: |number: u64| Self(number));
values!(Option<NodeId>, Option<TaskId>: |number: u64| (number != 0).then(|| from_wire(number)));
values!(MemberId, TopicId: |id: Bytes| Self::from_slice(&id).unwrap_or_default());
values!(Option<ProducerId>: |id: Bytes| ProducerId::from_slice(&id));
values!(LogTime: |micros: i64| Self(micros));
values!(Option<LogTime>: |micros: i64| (micros != 0).then_some(LogTime(micros)));
values!(Duration: |millis: u64| Self::from_millis(millis));
values!(Option<Duration>: |millis: i64| millis.try_into().ok().map(Duration::from_millis));
values!(Option<Partitioner>: |number: i32| number.try_into().ok());
// The default of each is `Unknown`.
values!(
    AuthMethod, DiskState, FailoverCause, GroupState, LoadShedding, NodeHealth, NodeRole, NodeStatus, PartitionState,
    RecordState, ReplicaState, TaskKind, TaskState, TraceEventKind: |number: i32| number.try_into().unwrap_or_default()
);

impl<W, T: FromWire<W>> FromWire<Option<W>> for Option<T> {
    fn from_wire(wire: Option<W>) -> Self {
        wire.map(from_wire)
    }
}

impl<W, T: FromWire<W>> FromWire<Vec<W>> for Vec<T> {
    fn from_wire(wire: Vec<W>) -> Self {
        wire.into_iter().map(from_wire).collect()
    }
}
