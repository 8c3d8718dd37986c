"""Produce, Fetch and ListOffsets."""

import time

from confluent_kafka import KafkaError, TopicPartition

from support import (
    KEY_HEADER,
    LIMIT,
    consumer,
    create_topic,
    error_code,
    fill,
    producer,
    quorate,
    quorate_json,
    read_all,
    send,
    take,
    unique,
)


def contents(record):
    return {
        "key": record.key(),
        "value": record.value(),
        "headers": record.headers() or [],
        "timestamp": record.timestamp()[1],
    }


def test_records_survive_every_codec_and_acks_setting():
    records = [
        {"key": None, "value": None, "headers": [], "timestamp": 1},
        {"key": b"", "value": b"", "headers": [("h", b"1"), ("h", None), ("h", b"")], "timestamp": 4_000_000_000_000},
        {"key": b"\x00\xff", "value": b"compressible " * 20_000, "headers": [("naïve", b"\xff")], "timestamp": 1_234},
    ]
    topic = create_topic()
    settings = [("none", 0), ("gzip", 1), ("snappy", "all"), ("lz4", "all"), ("zstd", "all")]
    for codec, acks in settings:
        reports = send(producer(**{"compression.type": codec, "acks": acks}), topic, records)
        assert not any(error for error, _ in reports), codec
    client = consumer(unique("group"), **{"check.crcs": True})
    client.assign([TopicPartition(topic, 0, 0)])
    stored = [contents(record) for record in take(client, len(settings) * len(records))]
    # Without acknowledgements, the first producer's records can be stored after the second one's.
    assert sorted(stored, key=repr) == sorted(records * len(settings), key=repr)
    assert stored[-len(records) :] == records


def test_a_key_has_the_same_partition_for_kafka_clients_and_the_command_line():
    topic, keys = create_topic(7), [f"account-{n}" for n in range(40)]
    send(producer(partitioner="murmur2_random"), topic, [{"key": key, "value": key} for key in keys])
    quorate("produce", topic, "--format", "csv", "--key-field", 1, stdin="".join(f"{key}\n" for key in keys))
    stored = quorate_json("consume", topic, "--from", "earliest", "--count", 2 * len(keys))
    assert len({(record["key"], record["partition"]) for record in stored}) == len(keys)
    assert len({record["partition"] for record in stored}) > 1


def test_the_idempotency_header_suppresses_duplicates_and_works_with_outcome_resolve_and_trace():
    topic = create_topic(3)
    client = producer(**{"enable.idempotence": True, "partitioner": "murmur2_random", "client.id": "checkout"})

    def pay(key, value="10 EUR", **more):
        return send(client, topic, [{"key": "account", "value": value, "headers": {KEY_HEADER: key}, **more}])[0]

    assert [pay("first"), pay("second"), pay("first")] == [(None, 0), (None, 1), (None, 0)]
    assert pay("first", "99 EUR")[0] == KafkaError.INVALID_RECORD
    outcome = quorate_json("outcome", topic, "second", "--key", "account")[0]
    assert (outcome["outcome"], outcome["offset"]) == ("committed", 1)
    assert "checkout" in quorate("trace", topic, "--idempotency-key", "second", "--key", "account").stdout
    assert quorate_json("resolve", topic, "late", "--key", "account", check=False)[0]["outcome"] == "void"
    assert pay("late")[0] == KafkaError.INVALID_RECORD
    assert pay("third", partition=(outcome["partition"] + 1) % 3)[0] == KafkaError.INVALID_RECORD
    assert pay("third") == (None, 2)


def test_a_record_that_is_too_large_fails_alone():
    topic, client = create_topic(), producer(**{"enable.idempotence": True, "message.max.bytes": 4 << 20})
    reports = [send(client, topic, [{"value": value}])[0] for value in [b"a", bytes(2 << 20), bytes(1_000_000)]]
    assert [error for error, _ in reports] == [None, KafkaError.MSG_SIZE_TOO_LARGE, None]
    small_fetches = {"max.partition.fetch.bytes": 1}
    assert [len(record.value()) for record in read_all(topic, **small_fetches)] == [1, 1_000_000]


def test_offsets_are_found_by_timestamp():
    topic, now = create_topic(), int(time.time() * 1000)
    send(producer(), topic, [{"value": "v", "timestamp": now + delta} for delta in [-9_000, -5_000, 0]])
    client = consumer(unique("group"))
    find = lambda delta: client.offsets_for_times([TopicPartition(topic, 0, now + delta)], LIMIT)[0].offset
    assert [find(delta) for delta in [-20_000, -5_000, -4_999, 1, 10**12]] == [0, 1, 2, -1, -1]
    assert client.get_watermark_offsets(TopicPartition(topic, 0), LIMIT) == (0, 3)


def test_a_long_poll_ends_when_any_partition_gets_a_record():
    topic, client = create_topic(9), consumer(unique("group"), **{"fetch.wait.max.ms": 30_000})
    client.assign([TopicPartition(topic, partition, 0) for partition in range(9)])
    assert client.poll(0.5) is None
    started = time.monotonic()
    send(producer(), topic, [{"value": "v", "partition": 8}])
    assert take(client, 1)[0].partition() == 8 and time.monotonic() - started < 20


def test_a_fetch_starts_within_a_batch_and_not_beyond_the_end():
    topic, client = create_topic(), consumer(unique("group"), **{"auto.offset.reset": "error"})
    fill(topic, 1, 10)
    client.assign([TopicPartition(topic, 0, 7)])
    assert [record.value() for record in take(client, 3)] == [b"0:7", b"0:8", b"0:9"]
    client.assign([TopicPartition(topic, 0, 11)])
    assert client.poll(LIMIT).error().code() == KafkaError._AUTO_OFFSET_RESET


def test_transactions_are_refused():
    client = producer(**{"transactional.id": "tx"})
    assert error_code(lambda: client.init_transactions(LIMIT)) == KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
