//! Counts the records of a `PublishRequest` before it is decoded. An empty record has 2 bytes on the wire and about 200
//! in memory, so the size of a message does not bound the memory that decoding it takes.

use prost::encoding::{decode_key, decode_varint, skip_field, DecodeContext, WireType};
use quorate_proto::limits::BATCH_RECORDS_MAX;
use tonic::Status;

/// The numbers of the fields `PublishRequest.records`, `Records.records` and `Record.headers`.
const PATH: [u32; 3] = [4, 4, 3];
/// The records and headers of one request. It leaves the exact limits, and their typed errors, to the batch builder.
const ELEMENTS_MAX: usize = 8 * BATCH_RECORDS_MAX;

/// Refuses a request with too many records and headers. A malformed one passes, and fails at the same place when decoded.
pub(super) fn check(request: &[u8]) -> Result<(), Status> {
    let mut elements = 0;
    count(request, &PATH, &mut elements);
    let what = || format!("the request has {elements} records and headers; the limit is {ELEMENTS_MAX}");
    (elements <= ELEMENTS_MAX).then_some(()).ok_or_else(|| Status::out_of_range(what()))
}

/// Counts the nested messages along `path`. Stops at malformed input.
fn count(mut message: &[u8], path: &[u32], elements: &mut usize) -> Option<()> {
    let (wanted, deeper) = path.split_first()?;
    while !message.is_empty() {
        let (field, wire_type) = decode_key(&mut message).ok()?;
        if (field, wire_type) != (*wanted, WireType::LengthDelimited) {
            skip_field(wire_type, field, &mut message, DecodeContext::default()).ok()?;
            continue;
        }
        let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        let nested;
        (nested, message) = message.split_at_checked(length)?;
        *elements += 1;
        count(nested, deeper, elements);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use prost::Message;
    use quorate_proto::v1::{publish_request::Payload, Header, PublishRequest, Record, Records};

    use super::*;

    #[test]
    fn a_flood_of_empty_records_or_headers_is_refused_before_it_is_decoded() {
        let passes = |records, headers| {
            let record = Record { headers: vec![Header::default(); headers], ..Record::default() };
            let payload = Some(Payload::Records(Records { records: vec![record; records], ..Records::default() }));
            check(&PublishRequest { tag: 1, payload, ..PublishRequest::default() }.encode_to_vec()).is_ok()
        };
        assert_eq!(
            [passes(BATCH_RECORDS_MAX, 4), passes(ELEMENTS_MAX, 0), passes(1, ELEMENTS_MAX)],
            [true, false, false]
        );
    }
}
