//! The publication in a trace.

use quorate_node_core::node::{OffsetsCall, OffsetsReport, OffsetsResponse};
use quorate_proto::v1;

use super::*;

/// Traces a record. The core answers in `term`.
async fn publication(node: &Node, offset: u64, term: Term) -> Result<v1::Publication, Refusal> {
    let core = async {
        let CoreRequest::Offsets { reply, .. } = node.next_request().await else { panic!("an Offsets call") };
        let response = OffsetsResponse::Trace(v1::TraceResponse::default());
        reply.send(Ok(Box::new(OffsetsReport { term, response }))).unwrap();
    };
    let (partition, call) = (partition(), OffsetsCall::Trace(Offset(offset)));
    match tokio::join!(node.broker.group_offsets(&node.caller, &partition, call), core).0? {
        OffsetsResponse::Trace(response) => Ok(response.publication.unwrap()),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn the_publication_is_read_from_the_tail_cache_or_from_disk() {
    let node = node();
    node.apply(0, &[b"a", b"b"]);
    node.apply(2, &[b"c", b"d"]);
    let cached = publication(&node, 3, Term(3)).await.unwrap();
    assert_eq!((cached.principal.as_str(), cached.leader_epoch, cached.log_time_us), ("alice", 3, 9));
    node.view.clear_tail_cache();
    assert_eq!(publication(&node, 3, Term(3)).await.unwrap(), cached);
}

#[tokio::test]
async fn only_an_unfenced_leader_answers_a_trace_or_reports_a_missing_record() {
    let node = node();
    node.apply(0, &[b"a"]);
    assert_eq!(publication(&node, 1, Term(3)).await.unwrap_err().reason, Reason::OffsetOutOfRange);
    for offset in [0, 1] {
        assert_eq!(publication(&node, offset, Term(2)).await.unwrap_err().reason, Reason::Fenced);
    }
}
