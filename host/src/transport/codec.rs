//! Converts an [`Envelope`] to and from protobuf. The Raft message travels as opaque bytes. Decoded entries share the
//! frame's buffer and are not copied.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use prost::Message as _;
use protobuf::{CodedOutputStream, Message as _};
use quorate_consensus::envelope::{
    Envelope, Forwarded, ForwardedPublish, ForwardedResponse, Probe, ProbeKind, PROBE_PADDING_MAX,
};
use quorate_proto::control::{DiskSpace, LeadershipEnd, Permit};
use quorate_proto::convert::ConvertError;
use quorate_proto::ids::{Incarnation, NodeId, OperationId, PermitEpoch, RaftGroupId, ReplicaId, Ticket};
use quorate_proto::internal;
use quorate_proto::refusal::Refusal;
use quorate_proto::time::BootTime;
use quorate_proto::v1;
use raft::eraftpb::Message;

use super::validate::{check_message, ScanError};

/// Raft messages up to this many bytes are encoded into a shared buffer. This covers heartbeats, acknowledgements and
/// votes.
const SMALL_MESSAGE_BYTES: usize = 128;

/// A received envelope is invalid.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    /// The Raft message is malformed.
    #[error("raft message: {0}")]
    Scan(#[from] ScanError),
    /// The Raft message cannot be parsed.
    #[error("raft message: {0}")]
    Parse(#[from] protobuf::ProtobufError),
    /// A permit or its evidence is malformed.
    #[error("envelope: {0}")]
    Control(#[from] ConvertError),
    /// A field is missing or contradicts another one.
    #[error("envelope: {0}")]
    Field(&'static str),
}

/// Encodes an envelope. This copies the entries' bytes once.
#[must_use]
pub fn encode(envelope: &Envelope) -> internal::Envelope {
    encode_with_scratch(envelope, &mut BytesMut::new())
}

/// Like [`encode`], but encodes a small Raft message into `scratch`, which saves two allocations.
pub(super) fn encode_with_scratch(envelope: &Envelope, scratch: &mut BytesMut) -> internal::Envelope {
    let message = encode_message(&envelope.message, scratch);
    let (publishes, answers) = envelope.forwarded.as_deref().map(forwarded_to_wire).unwrap_or_default();
    internal::Envelope {
        raft_group_id: envelope.group.get(),
        from_replica: envelope.from.get(),
        to_replica: envelope.to.get(),
        from_incarnation: envelope.from_incarnation.get(),
        stamp: envelope.stamp.unwrap_or_default().0,
        echo: envelope.echo.unwrap_or_default().0,
        won_epoch: envelope.won_epoch.get(),
        permit: envelope.permit.clone().map(|permit| Box::new((*permit).into())),
        ended: envelope.ended.iter().copied().map(Into::into).collect(),
        // At least 1, because 0 means "no veto".
        veto_wait_us: envelope.veto_wait.map_or(0, |wait| micros(wait).max(1)),
        message,
        publishes,
        responses: answers,
        stale_incarnation: envelope.stale,
        disk_space: envelope.disk_space.number(),
        shrink_keys_to: envelope.shrink_keys_to.unwrap_or_default(),
        stood_down: envelope.stood_down.get(),
        probe: envelope.probe.as_deref().map(probe_to_wire),
    }
}

fn encode_message(message: &Message, scratch: &mut BytesMut) -> Bytes {
    const COMPLETE: &str = "the message has no required fields, and the buffer has its computed size";
    let length = message.compute_size() as usize;
    if length > SMALL_MESSAGE_BYTES {
        return message.write_to_bytes().expect(COMPLETE).into();
    }
    if scratch.capacity() < length {
        *scratch = BytesMut::with_capacity(SMALL_MESSAGE_BYTES * 16);
    }
    scratch.resize(length, 0);
    message.write_to_with_cached_sizes(&mut CodedOutputStream::bytes(scratch)).expect(COMPLETE);
    scratch.split().freeze()
}

fn probe_to_wire(probe: &Probe) -> internal::Probe {
    let (kind, sequence, followers) = match &probe.kind {
        ProbeKind::Alert { followers } => (0, 0, followers.iter().map(|node| node.get()).collect()),
        ProbeKind::Ping { sequence, .. } => (1, *sequence, Vec::new()),
        ProbeKind::Pong { sequence, .. } => (2, *sequence, Vec::new()),
    };
    let padding = vec![0; probe.padding() as usize].into();
    internal::Probe { kind, lag_us: micros(probe.lag), followers, sequence, padding }
}

fn probe_from_wire(wire: &internal::Probe) -> Result<Probe, CodecError> {
    let padding = u32::try_from(wire.padding.len()).ok().filter(|bytes| *bytes <= PROBE_PADDING_MAX);
    let (sequence, padding) = (wire.sequence, padding.ok_or(CodecError::Field("probe padding is too long"))?);
    let kind = match wire.kind {
        0 => ProbeKind::Alert { followers: wire.followers.iter().copied().map(NodeId).collect() },
        1 => ProbeKind::Ping { sequence, padding },
        2 => ProbeKind::Pong { sequence, padding },
        _ => return Err(CodecError::Field("unknown probe kind")),
    };
    Ok(Probe { kind, lag: Duration::from_micros(wire.lag_us) })
}

fn forwarded_to_wire(forwarded: &Forwarded) -> (Vec<internal::ForwardedPublish>, Vec<internal::ForwardedResponse>) {
    use internal::forwarded_response::Result as Outcome;
    let publish = |publish: &ForwardedPublish| internal::ForwardedPublish {
        ticket: publish.ticket.0,
        batch: publish.batch.clone(),
        principal: publish.principal.clone(),
        client_id: publish.client_id.clone(),
        connection: publish.connection,
        operation_id: Bytes::copy_from_slice(&publish.operation.to_bytes()),
        // At least 1, because 0 means "no deadline".
        deadline_us: publish.deadline.map_or(0, |left| micros(left).max(1)),
    };
    let answer = |answer: &ForwardedResponse| internal::ForwardedResponse {
        ticket: answer.ticket.0,
        result: Some(match &answer.result {
            Ok(receipt) => Outcome::Receipt(receipt.encode_to_vec().into()),
            Err(refusal) => Outcome::Refusal(v1::Error::from(refusal.clone()).encode_to_vec().into()),
        }),
    };
    (forwarded.publishes.iter().map(publish).collect(), forwarded.responses.iter().map(answer).collect())
}

fn forwarded_from_wire(
    publishes: Vec<internal::ForwardedPublish>,
    answers: Vec<internal::ForwardedResponse>,
) -> Result<Option<Box<Forwarded>>, CodecError> {
    use internal::forwarded_response::Result as Outcome;
    if publishes.is_empty() && answers.is_empty() {
        return Ok(None);
    }
    let publish = |raw: internal::ForwardedPublish| {
        Ok(ForwardedPublish {
            ticket: Ticket(raw.ticket),
            batch: raw.batch,
            principal: raw.principal,
            client_id: raw.client_id,
            connection: raw.connection,
            operation: OperationId::from_slice(&raw.operation_id)
                .ok_or(CodecError::Field("invalid operation ID in a forwarded publish"))?,
            deadline: (raw.deadline_us != 0).then(|| Duration::from_micros(raw.deadline_us)),
        })
    };
    let answer = |raw: internal::ForwardedResponse| {
        let result = match raw.result.ok_or(CodecError::Field("forwarded response has no result"))? {
            Outcome::Receipt(bytes) => {
                Ok(v1::Receipt::decode(bytes).map_err(|_| CodecError::Field("invalid forwarded receipt"))?)
            }
            Outcome::Refusal(bytes) => {
                let error = v1::Error::decode(bytes).map_err(|_| CodecError::Field("invalid forwarded refusal"))?;
                Err(Refusal::from(error))
            }
        };
        Ok(ForwardedResponse { ticket: Ticket(raw.ticket), result })
    };
    Ok(Some(Box::new(Forwarded {
        publishes: publishes.into_iter().map(publish).collect::<Result<_, CodecError>>()?,
        responses: answers.into_iter().map(answer).collect::<Result<_, CodecError>>()?,
    })))
}

/// Validates and decodes an envelope.
///
/// # Errors
/// Any part of it is malformed or inconsistent.
pub fn decode(wire: internal::Envelope) -> Result<Envelope, CodecError> {
    if let Some(probe) = wire.probe {
        return Ok(Envelope::for_probe(Incarnation(wire.from_incarnation), probe_from_wire(&probe)?));
    }
    check_message(&wire.message)?;
    let message = Message::parse_from_carllerche_bytes(&wire.message)?;
    if (message.from, message.to) != (wire.from_replica, wire.to_replica) {
        return Err(CodecError::Field("sender or receiver differs from the raft message's"));
    }
    let stamp = |value: u64| (value != 0).then_some(BootTime(value));
    Ok(Envelope {
        group: RaftGroupId(wire.raft_group_id).non_zero().ok_or(CodecError::Field("no group"))?,
        from: ReplicaId(wire.from_replica).non_zero().ok_or(CodecError::Field("no sender"))?,
        to: ReplicaId(wire.to_replica).non_zero().ok_or(CodecError::Field("no receiver"))?,
        from_incarnation: Incarnation(wire.from_incarnation),
        stamp: stamp(wire.stamp),
        echo: stamp(wire.echo),
        won_epoch: PermitEpoch(wire.won_epoch),
        permit: wire.permit.map(|permit| Permit::try_from(*permit).map(Box::new)).transpose()?,
        ended: wire.ended.into_iter().map(LeadershipEnd::try_from).collect::<Result<_, _>>()?,
        veto_wait: (wire.veto_wait_us != 0).then(|| Duration::from_micros(wire.veto_wait_us)),
        forwarded: forwarded_from_wire(wire.publishes, wire.responses)?,
        stale: wire.stale_incarnation,
        disk_space: DiskSpace::from_number(wire.disk_space),
        shrink_keys_to: (wire.shrink_keys_to != 0).then_some(wire.shrink_keys_to),
        stood_down: PermitEpoch(wire.stood_down),
        probe: None,
        message,
    })
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
