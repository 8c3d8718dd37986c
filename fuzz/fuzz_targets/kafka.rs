//! Requests of Kafka clients. An input is used both as a whole request and as the records of a Produce request.

#![no_main]

use bytes::BufMut;
use quorate_kafka::check_request;

quorate_fuzz::target!(seeds, run);

/// One record with the key `k`, the value `v` and the header `h`, whose value is null.
const RECORD: &[u8] = b"\x16\0\0\0\x02k\x02v\x02\x02h\x01";

fn request(key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 7, 0xff, 0xff], body].concat()
}

/// A Produce request with a valid batch around `records`.
fn produce(codec: u8, records: &[u8]) -> Vec<u8> {
    // The attributes; zero for the last offset, the timestamps and the producer; and one record.
    let checked = [&[0, codec][..], &[0; 34], &1_i32.to_be_bytes(), records].concat();
    // No transaction, acks=1, a timeout, and partition 0 of the topic `t`.
    let mut body = b"\xff\xff\0\x01\0\0\0\x01\0\0\0\x01\0\x01t\0\0\0\x01\0\0\0\0".to_vec();
    body.put_u32(checked.len() as u32 + 21);
    body.put_u64(0);
    body.put_u32(checked.len() as u32 + 9);
    body.put_slice(b"\xff\xff\xff\xff\x02");
    body.put_u32(crc32c::crc32c(&checked));
    request(0, 3, &[body, checked].concat())
}

fn seeds() -> Vec<Vec<u8>> {
    // In the classic encoding zeros are empty fields, and in the compact one ones are.
    let bodies = [vec![0; 64], [0, 1, 1, 1].repeat(16), [0, 1, 0, 0].repeat(16)];
    let versions = (0..64).flat_map(|key| (0..17).map(move |version| (key, version)));
    let requests = versions.flat_map(|(key, version)| bodies.iter().map(move |body| request(key, version, body)));
    let is_supported = |request: &Vec<u8>| {
        !matches!(check_request(request.clone().into()), Err(quorate_kafka::BadRequest::Unsupported(..)))
    };
    // The codec, and then the record as the only, uncompressed block of gzip, Snappy, LZ4 and Zstandard.
    let wrapped: [(&[u8], &[u8]); 5] = [
        (b"\0", b""),
        (b"\x01\x1f\x8b\x08\0\0\0\0\0\0\xff\x01\x0c\0\xf3\xff", &[0; 8]),
        (b"\x02\x0c\x2c", b""),
        (b"\x03\x04\x22\x4d\x18\x60\x40\x82\x0c\0\0\x80", &[0; 4]),
        (b"\x04\x28\xb5\x2f\xfd\x20\x0c\x61\0\0", b""),
    ];
    let records = wrapped.map(|(before, after)| [before, RECORD, after].concat());
    requests.filter(is_supported).chain(records).chain([produce(0, RECORD)]).collect()
}

fn run(input: &[u8]) {
    let _ = check_request(input.to_vec().into());
    if let Some((codec, records)) = input.split_first() {
        let _ = check_request(produce(codec & 7, records).into());
    }
}
