//! The transport with certificates.

use super::*;
use crate::net::tests::TestCa;

/// A node that says it is `claimed` and has the certificate of `certified`.
fn start(ca: &TestCa, claimed: u64, certified: u64) -> Node {
    let config = TransportConfig::new(CLUSTER, NodeId(claimed), Incarnation(3));
    Node::start_as(TransportConfig {
        tls: Some(ca.node(certified)),
        connect_timeout: Duration::from_secs(60),
        ..config
    })
}

#[test]
fn both_ends_of_a_connection_must_be_the_nodes_of_their_certificates() {
    run(async {
        let ca = TestCa::new();
        let (mut honest, target) = (start(&ca, 1, 1), start(&ca, 2, 2));
        honest.peers(&[(2, target.address)]);
        honest.connected().await;

        let mut impostor = start(&ca, 1, 3);
        impostor.peers(&[(2, target.address)]);
        let expected = "FORBIDDEN: the message claims to be from node 1, but the certificate belongs to node 3";
        let error = impostor.refused().await;
        assert!(error.contains(expected), "{error}");

        let (config, sink) = (Arc::new(impostor.config.clone()), Arc::clone(&impostor.inbox) as Arc<dyn PeerSink>);
        let (address, snapshots) = (target.address.to_string(), tokio::sync::Semaphore::new(1));
        let link = Link { config, sink, peer: NodeId(2), address, snapshots };
        let (mut client, hello) = (link.connect().await.unwrap(), Some(link.hello()));
        let chunk = SnapshotChunk { hello, ..SnapshotChunk::default() };
        assert_eq!(client.snapshot_staged(chunk.clone()).await.unwrap().into_inner().error, expected);
        assert_eq!(client.snapshot(tokio_stream::once(chunk)).await.unwrap().into_inner().error, expected);

        let mut deceived = start(&ca, 2, 2);
        deceived.peers(&[(1, impostor.address)]);
        let error = deceived.refused().await;
        assert!(error.contains("expected node 1 at"), "{error}");

        let mut plaintext = Node::start(3);
        plaintext.peers(&[(2, target.address)]);
        plaintext.refused().await;
    });
}
