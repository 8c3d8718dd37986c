use std::time::Duration;

use quorate_client::admin::{
    GroupDescription, GroupPartition, GroupResetReport, GroupState, GroupStatus, GroupTopic, MemberDescription,
    OffsetChange, PartitionProgress, Retry, SlowDelivery,
};
use quorate_client::{filled, DeliveryFailure, LogTime, Offset, PartitionNo, Reason, Refusal};
use serde_json::{json, Value};

use super::reset::Change;
use super::status;

const TOPIC: &str = "default/orders";

/// Partition 0 has a failed record, retention has overtaken the group in partition 1, and partition 2 is down.
fn troubled_group(member: &str, reason: &str) -> GroupStatus {
    let failure = filled!(DeliveryFailure { attempt: 3, member: member.to_owned(), reason: reason.to_owned() });
    let failing = filled!(PartitionProgress {
        offset: Some(Offset(17)),
        high_watermark: Offset(40),
        lag: Some(23),
        lag_age: Some(Duration::from_secs(75)),
        retries: vec![filled!(Retry { offset: Offset(17), not_before: LogTime(5_000_000), failures: vec![failure] })],
        as_of: LogTime(1_000_000)
    });
    let trimmed = filled!(PartitionProgress {
        offset: Some(Offset(5)),
        low_watermark: Offset(8),
        high_watermark: Offset(9),
        lag: Some(1),
        deleted_unread: 3,
        owner: Some("a-dead-member".to_owned())
    });
    let down = Refusal::new(Reason::NoLeader, "no leader", "", "");
    let partition =
        |(number, progress)| filled!(GroupPartition { topic: TOPIC.into(), partition: PartitionNo(number), progress });
    let member = filled!(MemberDescription {
        name: member.to_owned(),
        topic: TOPIC.to_owned(),
        partitions: vec![PartitionNo(0), PartitionNo(2)],
        slow: vec![filled!(SlowDelivery { offset: Offset(19), elapsed: Duration::from_secs(61) })]
    });
    filled!(GroupStatus {
        description: filled!(GroupDescription {
            name: "settlement".to_owned(),
            state: GroupState::Stable,
            members: vec![member],
            topics: vec![filled!(GroupTopic { topic: TOPIC.to_owned() })]
        }),
        partitions: (0..).zip([Ok(failing), Ok(trimmed), Err(down)]).map(partition).collect(),
    })
}

#[test]
fn a_description_names_slow_members_retries_and_partitions_in_trouble() {
    let expected = "\
settlement: stable, 1 member

default/orders: lag >=24, oldest unacknowledged record 75 s old
PARTITION  OFFSET  END  LAG   AGE  OWNER
        0      17   40   23  75 s  worker-1
        1       5    9    1     -  -
        2       ?    ?    ?     ?  worker-1

MEMBER    PARTITIONS  HEARTBEAT
worker-1  0, 2         0 ms ago

Handlers that exceed max_processing:
  worker-1 has been processing 0:19 for 61 s

Retrying:
  0:17 is due in 4.0 s; attempt 3 failed on worker-1: ledger is down

Retention has deleted unconsumed records; see `quorate group reset`:
  default/orders/1: 3 records; the offset is 5, and the oldest record is 8

No response:
  default/orders/2: no leader (NO_LEADER)";
    assert_eq!(status::describe(&troubled_group("worker-1", "ledger is down")).to_string(), expected);
}

#[test]
fn untrusted_text_is_escaped_and_fits_80_columns() {
    let group = troubled_group(&"w".repeat(100), &format!("\x1b[2J\n{}", "x".repeat(250)));
    let text = status::describe(&group).to_string();
    assert!(text.contains(r"\u{1b}[2J\n") && !text.contains('\x1b'), "{text}");
    assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
}

#[test]
fn json_has_no_total_while_a_partition_is_missing() {
    let mut group = troubled_group("worker-1", "ledger is down");
    let value = status::describe_json(&group);
    assert_eq!((&value["lag"], &value["complete"]), (&Value::Null, &json!(false)));
    assert_eq!(value["partitions"][2]["error"]["reason"], "NO_LEADER");
    assert_eq!(value["partitions"][0]["retries"][0]["failures"][0]["reason"], "ledger is down");
    group.partitions.pop();
    let value = status::lag_json(&[group]);
    assert_eq!((&value["lag"], &value["groups"][0]["lag_age_ms"]), (&json!(24), &json!(75_000)));
}

#[test]
fn the_lag_is_unknown_where_the_group_has_no_offset() {
    let mut group = troubled_group("worker-1", "ledger is down");
    group.partitions.truncate(2);
    let forget = |group: &mut GroupStatus, index: usize| {
        group.partitions[index].progress = Ok(filled!(PartitionProgress { high_watermark: Offset(9) }));
    };
    forget(&mut group, 1);
    assert!(status::partition_lag(&group).to_string().starts_with("settlement: lag >=23"));
    assert_eq!(status::describe_json(&group)["lag"], Value::Null);
    forget(&mut group, 0);
    assert!(status::partition_lag(&group).to_string().starts_with("settlement: lag unknown\n"));
}

fn report(plan: Option<&str>) -> GroupResetReport {
    let change = |partition, before, after, redelivered, skipped| {
        filled!(OffsetChange {
            partition: PartitionNo(partition),
            before: Some(Offset(before)),
            after: Some(Offset(after)),
            redelivered,
            skipped,
        })
    };
    filled!(GroupResetReport {
        topic: TOPIC.to_owned(),
        target: "30 in partition 0".to_owned(),
        plan: plan.map(str::to_owned),
        creates_group: false,
        partitions: vec![change(0, 17, 30, 0, 13), change(1, 5, 5, 2, 0)],
        pending: if plan.is_some() { Vec::new() } else { vec![PartitionNo(1)] },
    })
}

#[test]
fn a_preview_warns_of_dropped_acknowledgements_and_ends_with_the_command_that_executes_it() {
    let expected = "\
g: nothing was changed. The plan would do the following:
  reset default/orders to 30 in partition 0
PARTITION  BEFORE  AFTER  REDELIVERED  SKIPPED
        0      17     30            0       13
        1       5      5            2        0
2 records would be redelivered, and 13 skipped.
Where the offset stays (partition 1), the acknowledgements above it are
  dropped, so those records are redelivered too.
plan 7F3A-92, valid 10 min. To execute it:
  quorate group reset g --topic orders --to 30 --partition 0 --plan 7F3A-92";
    let change = Change::Reset { to: "30", partitions: &[0] };
    assert_eq!(change.lines("g", &report(Some("7F3A-92"))).to_string(), expected);
}

#[test]
fn an_executed_reset_names_unconfirmed_partitions_and_its_undo() {
    let text = Change::Reset { to: "30", partitions: &[0] }.lines("g", &report(None)).to_string();
    assert!(
        text.contains("Not confirmed yet: partition 1.") && text.ends_with("group undo g --topic orders"),
        "{text}"
    );
}
