//! The consumer protocol: what the members of a group put into JoinGroup and SyncGroup.
//!
//! Every version of a subscription starts with its topics, and every version of an assignment with its partitions. From
//! version 1 on, a subscription also lists the partitions that the member still owns.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{BufMut, Bytes};

use super::reader::{nullable_length, Malformed, Reader};

/// The `protocol_type` of consumers.
pub(crate) const PROTOCOL_TYPE: &str = "consumer";
/// An assignment without partitions, in version 0.
pub(crate) const EMPTY_ASSIGNMENT: Bytes = Bytes::from_static(&[0; 10]);

/// The topics of a `ConsumerProtocolSubscription`.
pub(crate) fn subscribed_topics(metadata: Bytes) -> Result<BTreeSet<String>, Malformed> {
    let mut reader = Reader(metadata);
    let _version = reader.i16()?;
    (0..reader.i32()?).map(|_| string(&mut reader)).collect()
}

/// Whether a `ConsumerProtocolSubscription` lists owned partitions. Only cooperative members keep any while they join.
pub(crate) fn owns_partitions(metadata: Bytes) -> Result<bool, Malformed> {
    let mut reader = Reader(metadata);
    if reader.i16()? < 1 {
        return Ok(false);
    }
    (0..reader.i32()?).try_for_each(|_| string(&mut reader).map(drop))?;
    let user_data = nullable_length(reader.i32()?.into())?.unwrap_or(0);
    reader.skip(user_data)?;
    for _ in 0..reader.i32()? {
        string(&mut reader)?;
        if reader.i32()? > 0 {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The partitions of a `ConsumerProtocolAssignment`, by topic.
pub(crate) fn assigned_partitions(assignment: Bytes) -> Result<BTreeMap<String, Vec<u32>>, Malformed> {
    let mut reader = Reader(assignment);
    let _version = reader.i16()?;
    let topic = |reader: &mut Reader| {
        let name = string(reader)?;
        let partitions = (0..reader.i32()?).map(|_| reader.i32().map(i32::cast_unsigned));
        Ok((name, partitions.collect::<Result<_, _>>()?))
    };
    (0..reader.i32()?).map(|_| topic(&mut reader)).collect()
}

/// Encodes a subscription to one topic, in version 0.
pub(crate) fn subscription(topic: &str) -> Bytes {
    encode(topic, |_| {})
}

/// Encodes an assignment of partitions of one topic, in version 0.
pub(crate) fn assignment(topic: &str, partitions: &[u32]) -> Bytes {
    encode(topic, |out| {
        out.put_u32(partitions.len() as u32);
        partitions.iter().for_each(|partition| out.put_u32(*partition));
    })
}

fn encode(topic: &str, after_name: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    out.put_i16(0);
    out.put_i32(1);
    out.put_u16(topic.len() as u16);
    out.put_slice(topic.as_bytes());
    after_name(&mut out);
    // The assignor's own data is empty.
    out.put_i32(0);
    out.into()
}

fn string(reader: &mut Reader) -> Result<String, Malformed> {
    let length = nullable_length(reader.i16()?.into())?.unwrap_or(0);
    String::from_utf8(reader.take(length)?.into()).map_err(|_| Malformed("a topic's name is not UTF-8"))
}
