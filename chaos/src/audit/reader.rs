//! Reads a topic back into a ledger, independently of the producer.

use std::time::Duration;

use quorate_client::{Client, Offset, PartitionNo, StartAt};

use super::ledger::Ledger;
use crate::Error;

/// One offset for each partition of a topic.
pub type PartitionOffsets = Vec<(PartitionNo, Offset)>;

/// The reader stops before the end if no record arrives for this long.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The end offset of every partition, by a linearizable read.
///
/// # Errors
/// The topic does not exist, or no leader answers.
pub async fn end_offsets(client: &Client, topic: &str) -> Result<PartitionOffsets, Error> {
    let description = client
        .admin()
        .describe_topic(topic)
        .await
        .map_err(|refusal| Error::new(format!("cannot describe {topic}: {refusal}")))?;
    let mut ends = Vec::new();
    for number in 0..description.partition_count {
        let partition = PartitionNo(number);
        let end = client
            .list_offset(topic, partition, StartAt::Latest)
            .await
            .map_err(|refusal| Error::new(format!("cannot get the end of {topic}/{number}: {refusal}")))?;
        ends.push((partition, end));
    }
    Ok(ends)
}

/// Reads every record from `from` to the end of each partition into `ledger`. Returns whether it reached every end.
///
/// # Errors
/// The topic cannot be read.
pub async fn read_back(
    client: &Client,
    topic: &str,
    from: &PartitionOffsets,
    ledger: &mut Ledger,
) -> Result<bool, Error> {
    let to = end_offsets(client, topic).await?;
    let mut complete = true;
    for ((partition, start), (_, end)) in from.iter().zip(&to) {
        complete &= read_partition(client, topic, *partition, *start, *end, ledger).await?;
    }
    Ok(complete)
}

async fn read_partition(
    client: &Client,
    topic: &str,
    partition: PartitionNo,
    start: Offset,
    end: Offset,
    ledger: &mut Ledger,
) -> Result<bool, Error> {
    if start >= end {
        return Ok(true);
    }
    let mut consumer = client
        .consumer(topic)
        .start_at(StartAt::Offset(start))
        .partitions([partition])
        .build()
        .await
        .map_err(|refusal| Error::new(format!("cannot read {topic}: {refusal}")))?;
    let mut next = start;
    while next < end {
        let record = match tokio::time::timeout(READ_TIMEOUT, consumer.next()).await {
            Ok(Some(Ok(record))) => record,
            Ok(Some(Err(refusal))) => {
                return Err(Error::new(format!("reading {topic}/{}: {refusal}", partition.0)));
            }
            Ok(None) | Err(_) => return Ok(false),
        };
        if record.offset != next {
            // The audit is meaningless if the consumer skips or repeats an offset.
            return Err(Error::new(format!(
                "{topic}/{}: got offset {}, expected {}",
                partition.0, record.offset.0, next.0
            )));
        }
        ledger.read(record.partition.0, record.offset.0, &record.value);
        next = next.next();
    }
    Ok(true)
}
