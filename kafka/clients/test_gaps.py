"""The Kafka part of a test in cli/tests/cluster/tiering/gaps.rs. Its topic has a gap in the middle and one at the end."""

import confluent_kafka as ck
import kafka
import pytest
from kafka.record import MemoryRecords

from support import BOOTSTRAP, Connection, consumer, message_class, quorate_json, unique, until

TOPIC = "ledger"
# `first` is the topic between the two recoveries. It ends with the two records after the first gap.
MIDDLE = quorate_json("topic", "describe", "first")[0]["partition"][0]["high_watermark"] - 2
END = quorate_json("topic", "describe", TOPIC)[0]["partition"][0]["high_watermark"]
OFFSETS = [0, 1, 2, MIDDLE, MIDDLE + 1]

# From the start, from within the first gap, and from within the last.
starts = pytest.mark.parametrize("start", [0, 4, END - 9])
isolation_levels = pytest.mark.parametrize("isolation", ["read_uncommitted", "read_committed"])


def fetch(offset, max_bytes):
    """Returns the offsets of the records and of the markers in one response."""
    with Connection() as any_node:
        _, address = until("a leader", lambda: any_node.leader(TOPIC))
    topic = message_class("FetchRequest").FetchTopic
    wanted = topic(topic=TOPIC, partitions=[topic.FetchPartition(fetch_offset=offset, partition_max_bytes=max_bytes)])
    with Connection(address) as leader:
        response = leader.call("Fetch", 11, replica_id=-1, max_wait_ms=500, min_bytes=1, topics=[wanted])
    batches, found = MemoryRecords(response.responses[0].partitions[0].records), {False: [], True: []}
    while batch := batches.next_batch():
        assert batch.validate_crc()
        found[batch.is_control_batch] += [record.offset for record in batch]
    return found[False], found[True]


def test_a_marker_follows_the_records_before_a_gap_if_it_fits():
    assert fetch(0, 1 << 20) == (OFFSETS[:3], [MIDDLE - 1])
    assert fetch(3, 1 << 20) == (OFFSETS[3:], [END - 1])
    assert fetch(MIDDLE + 1, 1) == ([MIDDLE + 1], [])
    assert fetch(MIDDLE + 2, 1) == ([], [END - 1])


@starts
@isolation_levels
def test_confluent_kafka_reaches_the_end(start, isolation):
    client = consumer(unique("reader"), **{"isolation.level": isolation, "enable.partition.eof": True})
    client.assign([ck.TopicPartition(TOPIC, 0, start)])
    offsets = []
    while not (message := until("a message", lambda: (found := client.poll(0.1)) is not None and [found])[0]).error():
        offsets.append(message.offset())
    assert (message.error().code(), message.offset()) == (ck.KafkaError._PARTITION_EOF, END)
    assert offsets == [offset for offset in OFFSETS if offset >= start]
    client.close()


@starts
@isolation_levels
def test_kafka_python_reaches_the_end(start, isolation):
    partition, offsets = kafka.TopicPartition(TOPIC, 0), []
    with kafka.KafkaConsumer(bootstrap_servers=BOOTSTRAP, isolation_level=isolation) as client:
        client.assign([partition])
        client.seek(partition, start)

        def poll():
            offsets.extend(record.offset for record in client.poll(100).get(partition, []))
            return client.position(partition) == END

        until("the end", poll)
    assert offsets == [offset for offset in OFFSETS if offset >= start]


def test_a_group_that_commits_after_the_last_record_has_no_lag():
    group = unique("group")
    client = consumer(group)
    client.subscribe([TOPIC])
    until("the last record", lambda: (found := client.poll(0.1)) is not None and found.offset() == OFFSETS[-1])
    client.commit(offsets=[ck.TopicPartition(TOPIC, 0, OFFSETS[-1] + 1)], asynchronous=False)
    client.close()
    (progress,) = quorate_json("group", "describe", group)[-1]["partitions"]
    assert (progress["offset"], progress["lag"]) == (OFFSETS[-1] + 1, 0)
