"""Consumer groups, and their offsets as native groups see them."""

import os
import subprocess

import pytest
from confluent_kafka import ConsumerGroupState, ConsumerGroupTopicPartitions, KafkaError, TopicPartition

from support import (
    BOOTSTRAP,
    LIMIT,
    Connection,
    admin,
    committed,
    consumer,
    create_topic,
    error_code,
    fill,
    message_class,
    quorate,
    quorate_json,
    take,
    unique,
    until,
)


class Member:
    """A consumer that records what it is assigned and what it loses."""

    def __init__(self, group, topic, **settings):
        self.client, self.revoked = consumer(group, **settings), []
        self.client.subscribe([topic], on_revoke=lambda _, lost: self.revoked.extend(p.partition for p in lost))

    def partitions(self):
        return sorted(owned.partition for owned in self.client.assignment())


def settle(members, partitions):
    """Polls until the members share the partitions evenly."""

    def is_even():
        for member in members:
            assert member.client.poll(0.01) is None
        shares = [member.partitions() for member in members]
        return sorted(sum(shares, [])) == list(range(partitions)) and len({len(share) for share in shares}) == 1

    until("an even assignment", is_even)


@pytest.mark.parametrize("assignor", ["range", "cooperative-sticky"])
def test_members_share_the_partitions(assignor):
    group, topic, settings = unique("group"), create_topic(6), {"partition.assignment.strategy": assignor}
    first = Member(group, topic, **settings, **{"client.id": "first"})
    settle([first], 6)
    second = Member(group, topic, **settings, **{"client.id": "second"})
    settle([first, second], 6)
    assert sorted(first.revoked) == (list(range(6)) if assignor == "range" else second.partitions())
    expected = {"first@127.0.0.1": first.partitions(), "second@127.0.0.1": second.partitions()}
    members = lambda: {m["name"]: m["partitions"] for m in quorate_json("group", "describe", group)[0]["members"]}
    until("the command line to show the members", lambda: members() == expected)
    second.client.close()
    settle([first], 6)
    first.client.close()


def test_a_static_member_restarts_without_a_rebalance():
    group, topic = unique("group"), create_topic(4)
    steady, restarting = (Member(group, topic, **{"group.instance.id": name}) for name in "ab")
    settle([steady, restarting], 4)
    before, steady.revoked[:] = restarting.partitions(), []
    restarting.client.close()
    restarted = Member(group, topic, **{"group.instance.id": "b"})
    settle([steady, restarted], 4)
    assert (restarted.partitions(), steady.revoked) == (before, [])
    steady.client.close()
    restarted.client.close()


def test_a_group_moves_between_kafka_clients_and_the_sdk_and_is_reset():
    group, topic = unique("group"), create_topic()
    fill(topic, 1, 10)
    reset = ["group", "reset", group, "--topic", topic, "--to", 1]

    def read_with_kafka(count):
        client = consumer(group)
        client.subscribe([topic])
        records = take(client, count)
        client.commit(records[-1], asynchronous=False)
        assert "GROUP_ACTIVE" in quorate(*reset, check=False).stderr
        assert "Kafka" in quorate("consume", topic, "--group", group, "--count", 1, check=False).stderr
        client.close()
        return [record.offset() for record in records]

    assert read_with_kafka(4) == [0, 1, 2, 3]
    assert quorate_json("group", "lag", group)[0]["lag"] == 6
    assert quorate("consume", topic, "--group", group, "--count", 3).stdout.split() == ["0:4", "0:5", "0:6"]
    assert read_with_kafka(2) == [7, 8]
    assert "acknowledged" in quorate("trace", topic, "--offset", "0:8").stdout
    quorate(*reset, "--plan", quorate_json(*reset, check=False)[0]["plan"])
    assert read_with_kafka(1) == [1]


def test_a_kafka_client_cannot_join_or_move_an_active_native_group():
    group, topic, tool = unique("group"), create_topic(), admin()
    fill(topic, 1, 2)
    command = [os.environ["QUORATE"], "consume", topic, "--group", group, "--from", "earliest"]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as native:
        try:
            native.stdout.readline()
            client = consumer(group)
            client.subscribe([topic])
            assert client.poll(LIMIT).error().code() == KafkaError.INCONSISTENT_GROUP_PROTOCOL
            assert Connection().commit(group, -1, "", topic, 0) == KafkaError.UNKNOWN_MEMBER_ID
            described = tool.describe_consumer_groups([group])[group].result()
            assert [p.topic for m in described.members for p in m.assignment.topic_partitions] == [topic]
        finally:
            native.terminate()


def test_offsets_are_committed_without_membership_and_keep_their_metadata():
    group, topic = unique("group"), create_topic(2)
    fill(topic, 2, 5)
    client, both = consumer(group), [TopicPartition(topic, 0), TopicPartition(topic, 1)]
    read = lambda: [(found.offset, found.metadata or "") for found in client.committed(both, LIMIT)]
    assert read() == [(-1001, ""), (-1001, "")]
    for offset, metadata in [(4, "row 17"), (2, ""), (5, "done")]:
        client.commit(offsets=[TopicPartition(topic, 1, offset, metadata)], asynchronous=False)
        assert read() == [(-1001, ""), (offset, metadata)]
    beyond = [TopicPartition(topic, 1, 6)]
    assert error_code(lambda: client.commit(offsets=beyond, asynchronous=False)) == KafkaError.OFFSET_OUT_OF_RANGE
    assert committed(group, topic) == [None, 5]


def test_a_member_of_an_earlier_generation_cannot_commit():
    group, topic = unique("group"), create_topic()
    fill(topic, 1, 5)
    address = Connection().coordinator(group)[1]
    with Connection(address) as stale, Connection(address) as current:
        old = stale.join_alone(group, topic)
        assert stale.commit(group, *old, topic, 1) == 0
        # The first member does not join again, and is removed after its rebalance timeout.
        generation, member = current.join_alone(group, topic)
        assert current.commit(group, generation, member, topic, 3) == 0
        assert stale.commit(group, *old, topic, 2) == KafkaError.UNKNOWN_MEMBER_ID
        assert current.commit(group, generation - 1, member, topic, 2) == KafkaError.ILLEGAL_GENERATION
    assert committed(group, topic) == [3]


def test_groups_are_listed_described_and_deleted():
    group, topic, tool = unique("group"), create_topic(), admin()
    fill(topic, 1, 2)
    client = consumer(group, **{"client.id": "reader"})
    client.subscribe([topic])
    client.commit(take(client, 2)[-1], asynchronous=False)
    states = lambda: [found.state for found in tool.list_consumer_groups().result().valid if found.group_id == group]
    delete = lambda: tool.delete_consumer_groups([group])[group].result()
    assert states() == [ConsumerGroupState.STABLE]
    (member,) = tool.describe_consumer_groups([group])[group].result().members
    assert (member.client_id, member.assignment.topic_partitions) == ("reader", [TopicPartition(topic, 0)])
    assert error_code(delete) == KafkaError.NON_EMPTY_GROUP
    client.close()
    offsets = lambda: tool.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result()
    assert (states(), [found.offset for found in offsets().topic_partitions]) == ([ConsumerGroupState.EMPTY], [2])
    delete()
    assert (states(), offsets().topic_partitions, error_code(delete)) == ([], [], KafkaError.GROUP_ID_NOT_FOUND)


def traced(topic, offset):
    """The state of a record of partition 0 in the topic's only group, and the actor of its latest event."""
    (group,) = quorate_json("trace", topic, "--offset", f"0:{offset}")[0]["groups"]
    return group["state"], group["events"][-1]["actor"]


def execute(*command):
    quorate(*command, "--plan", quorate_json(*command, check=False)[0]["plan"])


def test_lag_and_trace_say_no_more_than_the_commits_do():
    group, topic = unique("group"), create_topic()
    fill(topic, 1, 10)
    client = consumer(group, **{"client.id": "billing"})
    client.subscribe([topic])
    records = take(client, 4)
    assert quorate_json("group", "lag", group)[0]["lag"] is None
    for last in [1, 3]:
        client.commit(records[last], asynchronous=False)
    client.close()
    actor = "anonymous@127.0.0.1 (Kafka client billing)"
    assert [traced(topic, offset) for offset in [1, 3]] == [("committed", actor), ("acknowledged", actor)]
    assert quorate_json("group", "lag", group)[0]["lag"] == 6


def test_a_reset_by_a_tool_is_audited_and_can_be_undone():
    group, topic, tool = unique("group"), create_topic(2), admin(**{"client.id": "tool"})
    fill(topic, 2, 5)
    execute("group", "reset", group, "--topic", topic, "--to", 3)
    for offset in [0, 1, 5]:
        altered = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, offset)])
        assert not tool.alter_consumer_group_offsets([altered])[group].result().topic_partitions[0].error
        record = quorate_json("audit", "export")[-1]
        assert (record["subject"], record["effect"]) == (group, f"offsets by partition: 0: 3 -> {offset}")
        assert record["principal"] == "anonymous@127.0.0.1" and record["arguments"].endswith("Kafka client tool")
        assert committed(group, topic) == [offset, 3]
        execute("group", "undo", group)
        assert committed(group, topic) == [3, 3]


def test_a_reader_outside_the_group_does_not_reverse_a_reset():
    group, topic = unique("group"), create_topic()
    fill(topic, 1, 10)
    client = consumer(group)
    client.assign([TopicPartition(topic, 0)])
    records = take(client, 6)
    client.commit(records[3], asynchronous=False)
    execute("group", "reset", group, "--topic", topic, "--to", 1)
    assert error_code(lambda: client.commit(records[5], asynchronous=False)) == KafkaError.UNKNOWN_MEMBER_ID
    assert committed(group, topic) == [1]
    client.assign([TopicPartition(topic, 0)])
    client.commit(take(client, 1)[0], asynchronous=False)
    assert committed(group, topic) == [2]
    client.close()


def test_a_group_leaves_one_topic_while_it_reads_another():
    group, kept, left = unique("group"), create_topic(), create_topic(3)
    execute("group", "reset", group, "--topic", left, "--to", 0, "--partition", "0,1")
    member = Member(group, kept)
    settle([member], 1)

    def delete(topic, *partitions):
        data = message_class("OffsetDeleteRequest").OffsetDeleteRequestTopic
        named = [data.OffsetDeleteRequestPartition(partition_index=index) for index in partitions]
        with Connection() as node:
            response = node.call("OffsetDelete", 0, group_id=group, topics=[data(name=topic, partitions=named)])
        return [partition.error_code for partition in response.topics[0].partitions]

    assert delete(kept, 0) == [KafkaError.GROUP_SUBSCRIBED_TO_TOPIC]
    assert delete(left, 0, 7) == [0, KafkaError.UNKNOWN_TOPIC_OR_PART]
    assert committed(group, left) == [None, 0, None]
    assert (delete(left, 1), committed(group, left)) == ([0], [])
    assert (member.partitions(), member.revoked) == ([0], [])
    member.client.close()


@pytest.mark.parametrize("in_group", [True, False])
def test_kcat_skips_no_record_of_a_re_created_topic(in_group, tmp_path):
    group, topic, output = unique("group"), create_topic(), tmp_path / "values"
    publish = lambda prefix, count: quorate("produce", topic, stdin="".join(f"{prefix}{n}\n" for n in range(count)))
    has_read = lambda prefix, count: {f"{prefix}{n}" for n in range(count)} <= set(output.read_text().split())
    publish("old", 100)
    command = ["kcat", "-b", BOOTSTRAP, "-u", "-X", "auto.offset.reset=earliest", "-X", "heartbeat.interval.ms=200"]
    command += ["-X", "auto.commit.interval.ms=200", *(["-G", group, topic] if in_group else ["-C", "-t", topic])]
    with output.open("w") as values, subprocess.Popen(command, stdout=values) as kcat:
        try:
            until("the old records", lambda: has_read("old", 100))
            execute("topic", "delete", topic)
            create_topic(name=topic)
            publish("new", 150)
            # kcat may also end with an error, because it has seen that the topic is gone.
            until("the new records", lambda: has_read("new", 150) or kcat.poll() not in (None, 0))
        finally:
            kcat.kill()
