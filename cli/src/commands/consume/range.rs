//! `--from` and `--until`: which records of each partition are printed.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Once;
use std::time::Duration;

use futures::future::try_join_all;
use quorate_client::{
    Client, Consumer, ConsumerRecord, LogTime, Offset, PartitionNo, PartitionOffsets, Reason, Refusal, StartAt,
};

use super::args::ConsumeArgs;
use super::position::Position;
use crate::support::connect::{within_timeout, WARN_AFTER};
use crate::support::error::{print_stderr, CliError};
use crate::support::options::GlobalArgs;
use crate::support::time::now_micros;

/// Time limit for one offset lookup without `--timeout`.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(15);

/// Looks offsets up within `--timeout`, and warns once if a partition does not answer promptly.
pub struct OffsetLookup<'a> {
    client: &'a Client,
    topic: &'a str,
    global: &'a GlobalArgs,
    warning: Once,
}

impl<'a> OffsetLookup<'a> {
    pub fn new(client: &'a Client, topic: &'a str, global: &'a GlobalArgs) -> Self {
        Self { client, topic, global, warning: Once::new() }
    }

    async fn get(&self, partition: PartitionNo, at: StartAt) -> Result<Offset, CliError> {
        self.ask(|limit| self.client.list_offset_with_timeout(self.topic, partition, at, limit)).await
    }

    async fn bounds(&self, partition: PartitionNo) -> Result<PartitionOffsets, CliError> {
        self.ask(|limit| self.client.partition_offsets_with_timeout(self.topic, partition, limit)).await
    }

    async fn ask<T, F: Future<Output = Result<T, Refusal>>>(&self, ask: impl Fn(Duration) -> F) -> Result<T, CliError> {
        let limit = || self.global.time_left().unwrap_or(LOOKUP_TIMEOUT);
        let answer = match ask(limit().min(WARN_AFTER)).await {
            Err(refusal) if is_transient(&refusal) && limit() > WARN_AFTER / 10 => {
                let Refusal { reason, message: what, subject, .. } = refusal;
                let reason = reason.as_str();
                self.warning.call_once(|| print_stderr(&format!("warning: {subject}: {what} ({reason}); retrying")));
                ask(limit()).await
            }
            answer => answer,
        };
        Ok(answer?)
    }

    /// The offset of a position in a partition with these bounds.
    async fn of(
        &self,
        partition: PartitionNo,
        position: Position,
        bounds: &PartitionOffsets,
    ) -> Result<Offset, CliError> {
        match position {
            Position::Offset(offset) => Ok(offset),
            Position::Earliest => Ok(bounds.low_watermark),
            Position::Time(time) => self.get(partition, StartAt::Time(time)).await,
            Position::BeforeEnd(count) => Ok(bounds.offset_before(bounds.readable_end, count)),
        }
    }
}

fn is_transient(refusal: &Refusal) -> bool {
    !matches!(refusal.reason, Reason::UnknownTopic | Reason::InvalidArgument)
}

/// Progress in one partition.
struct Cursor {
    next: Offset,
    /// The partition's offsets when the command started.
    initial: PartitionOffsets,
    /// Stop before this offset.
    until: Option<Offset>,
}

impl Cursor {
    fn is_done(&self) -> bool {
        self.until.is_some_and(|until| self.next >= until)
    }
}

/// The records that are still to be printed.
pub struct Range {
    /// Partitions that have not reached `--until`.
    open: BTreeMap<PartitionNo, Cursor>,
    /// Older records are skipped. They arrive if `--from` is in the future.
    from_time: Option<LogTime>,
    /// `--until`, while it is in the future and has no offsets yet.
    until_time: Option<LogTime>,
}

/// Finds the start and the end in every partition, and starts to fetch.
pub async fn open(args: &ConsumeArgs, offsets: &OffsetLookup<'_>) -> Result<(Consumer, Range), CliError> {
    let OffsetLookup { client, topic, global, .. } = *offsets;
    let all = within_timeout(global, "topic lookup", client.list_partitions(topic)).await?;
    let partitions = args.partition.map_or(all, |partition| vec![PartitionNo(partition)]);
    let from = args.from.unwrap_or(Position::Earliest);
    let time_of = |position| if let Position::Time(time) = position { Some(time) } else { None };
    let until_time = args.until.and_then(time_of).filter(|time| time.0 > now_micros());
    let find = |partition| async move {
        let initial = offsets.bounds(partition).await?;
        let next = offsets.of(partition, from, &initial).await?;
        if matches!(from, Position::Offset(_)) && next > initial.high_watermark {
            let what = format!("offset {} is beyond the end, {}", next.get(), initial.high_watermark.get());
            let subject = format!("{topic}/{}", partition.get());
            let action = "use a smaller offset, or --partition";
            return Err(Refusal::new(Reason::OffsetOutOfRange, what, subject, action).into());
        }
        let until = match args.until.filter(|_| until_time.is_none()) {
            Some(until) => Some(offsets.of(partition, until, &initial).await?),
            None => None,
        };
        Ok::<_, CliError>((partition, Cursor { next, initial, until }))
    };
    let cursors = try_join_all(partitions.into_iter().map(find)).await?;
    let mut open: BTreeMap<_, _> = cursors.into_iter().filter(|(_, cursor)| !cursor.is_done()).collect();
    let mut builder = client.consumer(topic).partitions(open.keys().copied());
    // For `earliest` the consumer finds the start itself, and moves it if retention deletes it meanwhile.
    if from != Position::Earliest {
        for (partition, cursor) in &open {
            builder = builder.start_partition_at(*partition, StartAt::Offset(cursor.next));
        }
    }
    let mut consumer = within_timeout(global, "offset lookup", builder.build()).await?;
    open.iter_mut().for_each(|(partition, cursor)| cursor.next = consumer.start_offsets()[partition]);
    let mut range = Range { open, from_time: time_of(from), until_time };
    range.stop_finished(&mut consumer);
    Ok((consumer, range))
}

impl Range {
    pub fn is_complete(&self) -> bool {
        self.open.is_empty()
    }

    /// The number of records that existed at the start and have not been read.
    pub fn unread(&self) -> u64 {
        self.open.values().map(|cursor| cursor.initial.records_in(cursor.next..cursor.initial.readable_end)).sum()
    }

    /// Advances past a record. Returns whether it is to be printed.
    pub fn take(&mut self, record: &ConsumerRecord, consumer: &mut Consumer) -> bool {
        let Some(cursor) = self.open.get_mut(&record.partition) else { return false };
        let beyond = cursor.until.is_some_and(|until| record.offset >= until)
            || self.until_time.is_some_and(|until| record.log_time >= until);
        cursor.next = record.offset.next();
        if beyond || cursor.is_done() {
            self.open.remove(&record.partition);
            consumer.stop(record.partition);
        }
        !beyond && self.from_time.is_none_or(|from| record.log_time >= from)
    }

    /// Advances past the gaps that the consumer has crossed. No record may follow that would end the partition.
    pub fn follow_gaps(&mut self, consumer: &mut Consumer) {
        for (partition, cursor) in &mut self.open {
            cursor.next = consumer.position(*partition).unwrap_or(cursor.next);
        }
        self.stop_finished(consumer);
    }

    /// Once the time of `--until` has come, looks up its offsets: an idle partition sends no record that would end it.
    pub async fn fix_ends_when_due(
        &mut self,
        offsets: &OffsetLookup<'_>,
        consumer: &mut Consumer,
    ) -> Result<(), CliError> {
        let Some(time) = self.until_time.take_if(|time| time.0 <= now_micros()) else { return Ok(()) };
        let ends = try_join_all(self.open.keys().map(|partition| offsets.get(*partition, StartAt::Time(time)))).await?;
        self.open.values_mut().zip(ends).for_each(|(cursor, end)| cursor.until = Some(end));
        self.stop_finished(consumer);
        Ok(())
    }

    fn stop_finished(&mut self, consumer: &mut Consumer) {
        self.open.iter().filter(|(_, cursor)| cursor.is_done()).for_each(|(partition, _)| consumer.stop(*partition));
        self.open.retain(|_, cursor| !cursor.is_done());
    }
}
