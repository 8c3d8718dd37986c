//! Frames between peers, decoded as the transport does it. A decoded envelope must survive another encoding.

#![no_main]

use std::time::Duration;

use prost::Message as _;
use quorate_consensus::envelope::{Envelope, Forwarded, ForwardedPublish, ForwardedResponse, Probe, ProbeKind};
use quorate_fuzz::samples;
use quorate_host::transport::{decode, encode};
use quorate_proto::batch::Codec;
use quorate_proto::control::{LastHeard, PermitKind};
use quorate_proto::ids::{Incarnation, NodeId, OperationId, RaftGroupId, Ticket};
use quorate_proto::refusal::{Reason, Refusal};
use quorate_proto::{internal, v1};
use raft::eraftpb::{ConfState, Entry, Message, MessageType};

quorate_fuzz::target!(seeds, run);

fn envelope(kind: MessageType) -> Envelope {
    let message = Message { msg_type: kind, from: 1, to: 2, term: 3, index: 4, commit: 4, ..Message::default() };
    Envelope::new(RaftGroupId(2), Incarnation(1), message)
}

fn forwarded() -> Forwarded {
    let publish = ForwardedPublish {
        ticket: Ticket(1),
        batch: samples::batch(Codec::None, 0, "key"),
        principal: "app".into(),
        client_id: "client".into(),
        connection: 1,
        operation: OperationId(1),
        deadline: Some(Duration::from_secs(1)),
    };
    let results = [Ok(v1::Receipt::default()), Err(Refusal::new(Reason::Busy, "what", "where", "advice"))];
    let responses = results.map(|result| ForwardedResponse { ticket: Ticket(2), result }).into();
    Forwarded { publishes: vec![publish], responses }
}

fn seeds() -> Vec<Vec<u8>> {
    let mut append = envelope(MessageType::MsgAppend);
    append.message.entries.push(Entry { term: 3, index: 5, data: "entry".into(), ..Entry::default() });
    let mut snapshot = envelope(MessageType::MsgSnapshot);
    let voters = ConfState { voters: vec![1, 2, 3], learners: vec![4], ..ConfState::default() };
    snapshot.message.mut_snapshot().mut_metadata().set_conf_state(voters);
    let permit = Box::new(samples::permit(1, PermitKind::Normal));
    let vote =
        Envelope { ended: permit.evidence.clone(), permit: Some(permit), ..envelope(MessageType::MsgRequestVote) };
    let handoff = Envelope { forwarded: Some(Box::new(forwarded())), ..envelope(MessageType::MsgHup) };
    let probes = [ProbeKind::Alert { followers: vec![NodeId(3)] }, ProbeKind::Ping { sequence: 1, padding: 8 }]
        .map(|kind| Envelope::for_probe(Incarnation(1), Probe { kind, lag: Duration::from_millis(1) }));
    let last_heard = internal::LastHeard {
        observer: Some(internal::ObserverInfo { node: 1, name: "o1".into(), incarnation: 1, ..Default::default() }),
        nodes: vec![internal::NodeContact { node: 1, incarnation: 1, age_us: 1 }],
        rejoin: Some(internal::RejoinInfo { disk_id: "1".repeat(32), term: 1, ..Default::default() }),
        ..Default::default()
    };
    let envelopes = [append, snapshot, vote, handoff].into_iter().chain(probes);
    let frames = envelopes.map(|envelope| internal::Frame { envelopes: vec![encode(&envelope)], ..Default::default() });
    let heard = internal::Frame { last_heard: Some(last_heard), ..Default::default() };
    frames.chain([heard]).map(|frame| frame.encode_to_vec()).collect()
}

fn run(input: &[u8]) {
    let Ok(frame) = internal::Frame::decode(input) else { return };
    if let Some(Ok(heard)) = frame.last_heard.map(LastHeard::try_from) {
        assert_eq!(LastHeard::try_from(internal::LastHeard::from(heard.clone())), Ok(heard));
    }
    for envelope in frame.envelopes.into_iter().filter_map(|wire| decode(wire).ok()) {
        let again = decode(encode(&envelope)).expect("a peer can read what this node sends");
        // In a Raft message, `==` tells an emptied map of unknown fields from an absent one. `Debug` omits both.
        if again != envelope {
            assert_eq!(format!("{again:?}"), format!("{envelope:?}"));
        }
    }
}
