//! A snapshot either arrives completely or is reported as failed.

use super::*;

fn snapshot_envelope(data: Vec<u8>) -> Envelope {
    let mut envelope = envelope(0);
    envelope.message.msg_type = MessageType::MsgSnapshot;
    let mut snapshot = Snapshot { data: data.into(), ..Snapshot::default() };
    snapshot.mut_metadata().index = 40;
    envelope.message.set_snapshot(snapshot);
    envelope
}

fn file_with(content: &[u8]) -> File {
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, content).unwrap();
    std::io::Seek::rewind(&mut file).unwrap();
    file
}

#[test]
fn a_snapshot_arrives_with_all_its_parts() {
    run(async {
        let (mut a, b) = (Node::start(1), Node::start(2));
        a.peers(&[(2, b.address)]);
        let (data, segment) = (vec![1; 600_000], (0..700_001_u32).map(|i| i as u8).collect::<Vec<_>>());
        let parts = vec![
            SnapshotPart::new("segment/0", PartSource::File { file: file_with(&segment), len: segment.len() as u64 }),
            SnapshotPart::new("keys", PartSource::Bytes(Bytes::from_static(b"k"))),
        ];
        let envelope = snapshot_envelope(data);
        a.transport.send_snapshot(NodeId(2), envelope.clone(), move || Ok(parts));
        a.inbox.until(|state| !state.sent.is_empty()).await;
        assert_eq!(a.inbox.state.lock().sent, [(ReplicaId(12), true)]);
        let received = b.inbox.with(|state| state.envelopes.pop()).unwrap();
        assert_eq!(received, (NodeId(1), TrafficClass::Snapshot, envelope));
        let expected = vec![("segment/0".to_owned(), segment), ("keys".to_owned(), b"k".to_vec())];
        assert_eq!(*b.staging.0.lock(), expected);
    });
}

#[test]
fn a_snapshot_that_fails_is_reported_and_not_delivered() {
    run(async {
        let (mut a, b) = (Node::start(1), Node::start(2));
        a.peers(&[(2, b.address)]);
        let part = |name: &str, source| vec![SnapshotPart::new(name, source)];
        let refused = part("unwanted", PartSource::Bytes(Bytes::from_static(b"x")));
        a.transport.send_snapshot(NodeId(2), snapshot_envelope(vec![]), move || Ok(refused));
        a.inbox.until(|state| state.sent.len() == 1).await;
        let too_short = part("segment/0", PartSource::File { file: file_with(b"short"), len: 100 });
        a.transport.send_snapshot(NodeId(2), snapshot_envelope(vec![]), move || Ok(too_short));
        a.transport.send(NodeId(44), TrafficClass::Snapshot, Box::new(snapshot_envelope(vec![])));
        a.inbox.until(|state| state.sent.len() == 3).await;
        assert!(a.inbox.state.lock().sent.iter().all(|(_, ok)| !ok));
        assert!(b.inbox.state.lock().envelopes.is_empty());
    });
}

#[test]
fn an_interrupted_snapshot_resumes_where_it_stopped() {
    run(async {
        let (mut a, b) = (Node::start(1), Node::start(2));
        a.peers(&[(2, b.address)]);
        let segment: Vec<u8> = (0..3_000_000_u32).map(|i| i as u8).collect();
        let keys = vec![7; 500_000];
        let file = |content: &[u8]| PartSource::File { file: file_with(content), len: content.len() as u64 };
        let parts = vec![SnapshotPart::new("segment/0", file(&segment)), SnapshotPart::new("keys/0", file(&keys))];
        *b.staging.1.lock() = Some(1_000_000);
        a.transport.send_snapshot(NodeId(2), snapshot_envelope(vec![1; 1_000]), move || Ok(parts));
        a.inbox.until(|state| !state.sent.is_empty()).await;
        assert_eq!(a.inbox.state.lock().sent, [(ReplicaId(12), true)]);
        assert!(b.staging.1.lock().is_none(), "the transfer was interrupted once");
        assert_eq!(*b.staging.2.lock(), segment.len() + keys.len(), "no byte was sent twice");
        assert_eq!(*b.staging.0.lock(), [("segment/0".to_owned(), segment), ("keys/0".to_owned(), keys)]);
        assert_eq!(b.inbox.state.lock().envelopes.len(), 1);
    });
}

#[test]
fn a_new_snapshot_cancels_the_previous_one_for_the_same_replica() {
    run(async {
        let (mut a, b) = (Node::start(1), Node::start(2));
        a.peers(&[(2, b.address)]);
        let (go_on, held_up) = std::sync::mpsc::channel::<()>();
        a.transport.send_snapshot(NodeId(2), snapshot_envelope(vec![1]), move || {
            let _ = held_up.recv();
            Ok(Vec::new())
        });
        for number in [2, 3] {
            a.transport.send_snapshot(NodeId(2), snapshot_envelope(vec![number]), || Ok(Vec::new()));
            a.inbox.until(|state| state.sent.len() == usize::from(number) - 1).await;
            // Unblock the first transfer, which must have been cancelled.
            let _ = go_on.send(());
        }
        assert_eq!(a.inbox.state.lock().sent, [(ReplicaId(12), true); 2]);
        let came = b.inbox.with(|state| std::mem::take(&mut state.envelopes));
        let came: Vec<Vec<u8>> = came.iter().map(|(.., e)| e.message.get_snapshot().data.to_vec()).collect();
        assert_eq!(came, [[2], [3]]);
    });
}

#[test]
fn parts_with_matching_fingerprints_are_skipped() {
    run(async {
        let (mut a, b) = (Node::start(1), Node::start(2));
        a.peers(&[(2, b.address)]);
        let known = [("segment/0", "alike"), ("segment/9", "other"), ("segment/18", "")];
        *b.staging.3.lock() = known.map(|(name, proof)| (name.to_owned(), Bytes::from(proof))).to_vec();
        let part = |name: &str, proof: &'static str| SnapshotPart {
            fingerprint: Bytes::from(proof),
            ..SnapshotPart::new(name, PartSource::Bytes(Bytes::from_static(b"bytes")))
        };
        let parts = vec![part("segment/0", "alike"), part("segment/9", "own"), part("segment/18", "")];
        a.transport.send_snapshot(NodeId(2), snapshot_envelope(vec![]), move || Ok(parts));
        a.inbox.until(|state| !state.sent.is_empty()).await;
        let came: Vec<String> = b.staging.0.lock().iter().map(|(name, _)| name.clone()).collect();
        assert_eq!(came, ["segment/9", "segment/18"]);
    });
}

#[test]
fn a_damaged_chunk_ends_the_snapshot() {
    run(async {
        let (a, b) = (Node::start(1), Node::start(2));
        let link = Link {
            config: Arc::new(a.config.clone()),
            sink: Arc::clone(&a.inbox) as Arc<dyn PeerSink>,
            peer: NodeId(2),
            address: b.address.to_string(),
            snapshots: tokio::sync::Semaphore::new(1),
        };
        let first = SnapshotChunk {
            hello: Some(link.hello()),
            envelope: Some(encode(&snapshot_envelope(vec![]))),
            ..SnapshotChunk::default()
        };
        let damaged = SnapshotChunk {
            part: "keys".into(),
            data: Bytes::from_static(b"abc"),
            crc32c: 1,
            ..SnapshotChunk::default()
        };
        let last = SnapshotChunk { last: true, ..SnapshotChunk::default() };
        let mut client = link.connect().await.unwrap();
        let done = client.snapshot(tokio_stream::iter([first, damaged, last])).await.unwrap().into_inner();
        assert!(done.error.contains("CORRUPT"), "{}", done.error);
        assert!(b.inbox.state.lock().envelopes.is_empty());
    });
}
