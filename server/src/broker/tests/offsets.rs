//! Offset lookup.

use super::*;

/// Looks up the latest offset. The core confirms offset 3 in `term`.
async fn latest(node: &Node, term: Term) -> Result<ListedOffset, Refusal> {
    let core = async {
        let CoreRequest::ReadLatest { reply, .. } = node.next_request().await else { panic!("a read") };
        reply.send(Ok((Offset(3), term))).unwrap();
    };
    let partition = partition();
    tokio::join!(node.broker.list_offset(&node.caller, &partition, OffsetSpec::Latest), core).0
}

#[tokio::test]
async fn the_latest_offset_needs_a_read_index_in_the_current_term() {
    let node = node();
    node.lead(4);
    let ListedOffset { offset, term, readable_end, .. } = latest(&node, Term(3)).await.unwrap();
    assert_eq!((offset, term, readable_end), (Offset(3), Term(3), Offset(3)));
    assert_eq!(latest(&node, Term(2)).await.unwrap_err().reason, Reason::Fenced);
}

#[tokio::test]
async fn an_offset_by_time_stays_within_the_watermarks() {
    let node = node();
    node.apply(0, &[b"a", b"b"]);
    node.apply(2, &[b"c"]);
    for (time, low, offset) in [(9, 0, 0), (8, 1, 1), (10, 0, 3), (i64::MAX, 0, 3), (i64::MIN, 0, 0)] {
        node.view.set_view(View { low_watermark: Offset(low), ..node.view.view() });
        assert_eq!(node.list_offset(OffsetSpec::AtTime(LogTime(time))).await, Offset(offset), "at {time}");
    }
}
