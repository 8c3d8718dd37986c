"""What the tests share: the command line, confluent-kafka at its defaults, single requests, and a load."""

import importlib
import json
import os
import socket
import struct
import subprocess
import threading
import time
import uuid

import confluent_kafka as ck
from confluent_kafka.admin import AdminClient, NewTopic
from kafka.record.default_records import DefaultRecordBatchBuilder

BOOTSTRAP = os.environ["KAFKA_BOOTSTRAP"]
# The longest wait for anything, on a loaded machine.
LIMIT = 90
KEY_HEADER = "quorate-idempotency-key"


def quorate(*args, stdin=None, check=True):
    done = subprocess.run([os.environ["QUORATE"], *map(str, args)], input=stdin, capture_output=True, text=True)
    assert not check or done.returncode == 0, f"{args}: {done.stdout}{done.stderr}"
    return done


def quorate_json(*args, **options):
    """The JSON documents that a command prints."""
    return [json.loads(line) for line in quorate(*args, "--output", "json", **options).stdout.splitlines()]


def until(what, poll, interval=0.02):
    """Polls until the result is true, and returns it."""
    deadline = time.monotonic() + LIMIT
    while not (result := poll()):
        assert time.monotonic() < deadline, f"{what}: timed out"
        time.sleep(interval)
    return result


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:8]}"


def admin(**settings):
    return AdminClient({"bootstrap.servers": BOOTSTRAP, **settings})


def producer(**settings):
    return ck.Producer({"bootstrap.servers": BOOTSTRAP, **settings})


def consumer(group, **settings):
    defaults = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "heartbeat.interval.ms": 200}
    return ck.Consumer({"bootstrap.servers": BOOTSTRAP, "group.id": group, **defaults, **settings})


def create_topic(partitions=1, name=None, **settings):
    client, name = admin(**settings), name or unique("topic")
    client.create_topics([NewTopic(name, partitions)])[name].result()
    # A test may ask any node next.
    for address in [] if settings else BOOTSTRAP.split(","):
        with Connection(address) as node:
            until("the routes", lambda: node.leader(name, partitions - 1))
    return name


def send(client, topic, records):
    """Produces records, given as keyword arguments, and returns their error codes and offsets."""
    reports = []
    for record in records:
        client.produce(
            topic, on_delivery=lambda error, sent: reports.append((error and error.code(), sent.offset())), **record
        )
    assert client.flush(LIMIT) == 0
    return reports


def fill(topic, partitions, count):
    records = [
        {"value": f"{partition}:{n}", "partition": partition} for partition in range(partitions) for n in range(count)
    ]
    assert not any(error for error, _ in send(producer(), topic, records))


def take(client, count):
    records = []

    def poll():
        records.extend(client.consume(count - len(records), 0.05))
        assert not any(record.error() for record in records), records[-1].error()
        return len(records) == count

    until(f"{count} records", poll)
    return records


def read_all(topic, partition=0, **settings):
    client = consumer(unique("reader"), **settings)
    _, end = client.get_watermark_offsets(ck.TopicPartition(topic, partition), LIMIT)
    client.assign([ck.TopicPartition(topic, partition, 0)])
    records = take(client, end) if end else []
    client.close()
    return records


def error_code(call):
    """The Kafka error that a call raises."""
    try:
        call()
    except ck.KafkaException as raised:
        return raised.args[0].code()
    return None


def message_class(name):
    """kafka-python's class for a request or a response. It is generated from Kafka's own schema."""
    for package in ["producer", "consumer", "metadata", "admin", "sasl"]:
        if found := getattr(importlib.import_module(f"kafka.protocol.{package}"), name, None):
            return found
    raise KeyError(name)


def batch(values, producer_id=-1, epoch=-1, sequence=-1, idempotency_key=None):
    builder = DefaultRecordBatchBuilder(2, 0, False, producer_id, epoch, sequence, 1 << 30)
    for offset, value in enumerate(values):
        builder.append(offset, None, None, value, [(KEY_HEADER, idempotency_key)] if idempotency_key else [])
    return bytes(builder.build())


class Connection:
    """Sends single requests, for what a well-behaved client never does."""

    def __init__(self, address=BOOTSTRAP.split(",")[0], tls=None):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), LIMIT)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.socket.close()

    def write(self, request, version):
        request.API_VERSION = version
        request.with_header(correlation_id=7, client_id="test")
        self.socket.sendall(request.encode(header=True, framed=True))

    def read_frame(self):
        """The next frame, or None if the server has closed the connection."""
        size = self._read(4)
        return size and self._read(struct.unpack(">I", size)[0])

    def _read(self, count):
        data = b""
        while len(data) < count:
            try:
                more = self.socket.recv(count - len(data))
            except TimeoutError:
                raise
            except OSError:
                return None
            if not more:
                return None
            data += more
        return data

    def read(self, api, version):
        frame = self.read_frame()
        assert frame, f"the connection was closed after {api} version {version}"
        return message_class(f"{api}Response").decode(frame, version=version, header=True)

    def call(self, api, version, **fields):
        self.write(message_class(f"{api}Request")(**fields), version)
        return self.read(api, version)

    def leader(self, topic, partition=0):
        """The ID and the address of a partition's leader, or None."""
        wanted = message_class("MetadataRequest").MetadataRequestTopic(name=topic)
        metadata = self.call("Metadata", 7, topics=[wanted])
        leaders = [found.leader_id for found in metadata.topics[0].partitions if found.partition_index == partition]
        return next(((b.node_id, f"{b.host}:{b.port}") for b in metadata.brokers if b.node_id in leaders), None)

    def coordinator(self, group):
        found = self.call("FindCoordinator", 0, key=group)
        return found.node_id, f"{found.host}:{found.port}"

    def produce(self, topic, records, timeout_ms=5000):
        """Returns the error code and the base offset for partition 0."""
        data = message_class("ProduceRequest").TopicProduceData
        topics = [data(name=topic, partition_data=[data.PartitionProduceData(index=0, records=records)])]
        response = self.call("Produce", 8, transactional_id=None, acks=-1, timeout_ms=timeout_ms, topic_data=topics)
        answer = response.responses[0].partition_responses[0]
        return answer.error_code, answer.base_offset

    def commit(self, group, generation, member_id, topic, offset):
        """Returns the error code for partition 0."""
        data = message_class("OffsetCommitRequest").OffsetCommitRequestTopic
        partitions = [data.OffsetCommitRequestPartition(partition_index=0, committed_offset=offset)]
        fields = {"group_id": group, "generation_id_or_member_epoch": generation, "member_id": member_id}
        return (
            self.call("OffsetCommit", 7, topics=[data(name=topic, partitions=partitions)], **fields)
            .topics[0]
            .partitions[0]
            .error_code
        )

    def join_alone(self, group, topic):
        """Joins an empty group. Returns the generation and the member ID, or None if it was refused."""
        subscription = struct.pack(f">hih{len(topic)}si", 0, 1, len(topic), topic.encode(), 0)
        protocol = message_class("JoinGroupRequest").JoinGroupRequestProtocol(name="range", metadata=subscription)
        timeouts = {"session_timeout_ms": 120_000, "rebalance_timeout_ms": 1000}
        joined = self.call(
            "JoinGroup", 3, group_id=group, member_id="", protocol_type="consumer", protocols=[protocol], **timeouts
        )
        if joined.error_code:
            return None
        member = {"generation_id": joined.generation_id, "member_id": joined.member_id}
        assert self.call("SyncGroup", 2, group_id=group, assignments=[], **member).error_code == 0
        return joined.generation_id, joined.member_id


def leader_of(topic, partition=0):
    with Connection() as node:
        return until("a leader", lambda: node.leader(topic, partition))


def committed(group, topic):
    """The committed offset of each partition, according to the command line."""
    rows = quorate_json("group", "describe", group)[0]["partitions"]
    return [row["offset"] for row in rows if row["topic"].endswith(topic)]


class Load(threading.Thread):
    """Produces the numbers from 0 on, in turn to each partition, and notes every delivery report."""

    def __init__(self, topic, partitions, **settings):
        super().__init__(daemon=True)
        self.topic, self.partitions, self.sent, self.is_stopping = topic, partitions, 0, False
        self.client = producer(**{"enable.idempotence": True, **settings})
        self.acknowledged, self.failed, self.reported_at = {}, [], []
        self.start()
        self.progress()

    def run(self):
        while not self.is_stopping:
            self.client.produce(
                self.topic, str(self.sent), partition=self.sent % self.partitions, on_delivery=self.report
            )
            self.sent += 1
            self.client.poll(0)
            time.sleep(0.002)

    def report(self, error, record):
        self.reported_at.append((time.monotonic(), record.partition()))
        if error:
            self.failed.append(int(record.value()))
        else:
            self.acknowledged[int(record.value())] = record.offset()

    def progress(self):
        """Waits until a new record has been acknowledged in each partition."""
        first = self.sent + 50
        turns = lambda: {number % self.partitions for number in range(first, self.sent) if number in self.acknowledged}
        until("acknowledgements", lambda: len(turns()) == self.partitions)

    def stop_and_audit(self):
        """Checks that every acknowledged record is at its offset, that none is repeated, and their order."""
        self.is_stopping = True
        self.join()
        assert self.client.flush(LIMIT) == 0
        assert len(self.acknowledged) + len(self.failed) == self.sent
        offsets = {}
        for partition in range(self.partitions):
            numbers = [int(record.value()) for record in read_all(self.topic, partition)]
            assert numbers == sorted(set(numbers))
            offsets |= {number: offset for offset, number in enumerate(numbers)}
        assert self.acknowledged.items() <= offsets.items()
        assert offsets.keys() - self.acknowledged.keys() <= set(self.failed)
