"""Single requests: every advertised version, sequence numbers, and hostile input."""

import struct
import uuid
import zlib

from confluent_kafka import KafkaError
from kafka.protocol.api_key import ApiKey
from kafka.record.util import calc_crc32c

from support import Connection, batch, create_topic, leader_of, message_class, quorate, quorate_json, read_all, until


def example(container, version, values):
    """A message in which every array has two elements and no string is empty."""
    fields = {}
    for field in container._struct._fields:
        if not field.for_version_q(version) or field._tag is not None:
            continue
        kind = field._type_str
        element = kind.removeprefix("[]")
        simple = {"string": values["name"], "bytes": b"\0\0\0\0\0\0", "uuid": values["id"], "int32": 0}
        if field.name in values["fields"]:
            fields[field.name] = values["fields"][field.name]
        elif element in simple:
            fields[field.name] = [simple[element]] * 2 if kind != element else simple[element]
        elif kind != element:
            fields[field.name] = [example(getattr(container, element), version, values) for _ in range(2)]
    return container(**fields)


def test_every_advertised_version_is_answered():
    topic = create_topic()
    topic_id = uuid.UUID(quorate_json("topic", "describe", topic)[0]["topic_id"])
    fields = {"records": batch([b"v"]), "acks": -1, "transactional_id": None, "endpoint_type": 1, "resource_type": 2}
    fields |= {"max_bytes": 1000, "partition_max_bytes": 1000, "timestamp": 1, "generation_id_or_member_epoch": -1}
    _, address = leader_of(topic)
    advertised = [(ApiKey(api.api_key).name, api) for api in Connection().call("ApiVersions", 0).api_keys]
    for name, api in sorted(advertised, key=lambda named: named[0] == "DeleteTopics"):
        for version in range(3 if name == "Produce" else api.min_version, api.max_version + 1):
            request = example(
                message_class(f"{name}Request"), version, {"name": topic, "id": topic_id, "fields": fields}
            )
            with Connection(address) as node:
                node.write(request, version)
                node.read(name, version)


def test_a_newer_api_versions_request_is_answered_in_version_zero():
    with Connection() as node:
        node.socket.sendall(struct.pack(">ihhih", 10, 18, 99, 7, -1))
        response = node.read("ApiVersions", 0)
        assert response.error_code == KafkaError.UNSUPPORTED_VERSION and response.api_keys
        assert node.call("ApiVersions", 3, client_software_name="test", client_software_version="1").error_code == 0


def test_a_retry_at_the_next_leader_is_stored_once_and_a_new_epoch_fences_the_old_one():
    topic = create_topic()
    leader, address = leader_of(topic)
    with Connection(address) as node:
        producer = node.call("InitProducerId", 0, transactional_id=None, transaction_timeout_ms=0).producer_id
        first, second = batch([b"a", b"b"], producer, 0, 0), batch([b"c"], producer, 0, 2)
        assert node.produce(topic, second)[0] == KafkaError.NOT_ENOUGH_REPLICAS, "it must not overtake the first"
        assert [node.produce(topic, first), node.produce(topic, second)] == [(0, 0), (0, 2)]
        quorate("leader", "handoff", f"{topic}/0", "--to", f"node-{leader % 3 + 1}")
        _, address = until("the next leader", lambda: (found := node.leader(topic)) and found[0] != leader and found)
    with Connection(address) as node:
        assert [node.produce(topic, first), node.produce(topic, second)] == [(0, 0), (0, 2)]
        assert node.produce(topic, batch([b"d"], producer, 1, 0)) == (0, 3)
        old = batch([b"e"], producer, 0, 3)
        until("the fence", lambda: node.produce(topic, old)[0] == KafkaError.INVALID_PRODUCER_EPOCH)
    assert [record.value() for record in read_all(topic)] == [b"a", b"b", b"c", b"d"]


def test_a_producer_that_abandons_batches_and_keeps_its_epoch_is_not_stuck():
    topic = create_topic()
    with Connection(leader_of(topic)[1]) as node:
        assert node.produce(topic, batch([b"a"], 42, 0, 0)) == (0, 0)
        # The sequence numbers 1 to 9 have expired in the client.
        errors, after_gap = [], batch([b"b"], 42, 0, 10)
        until(
            "the batch to be stored", lambda: errors.append(node.produce(topic, after_gap, 1000)[0]) or not errors[-1]
        )
        assert set(errors[:-1]) == {KafkaError.NOT_ENOUGH_REPLICAS}, "every client retries this error"
    with Connection(leader_of(topic)[1]) as node:
        assert [node.produce(topic, after_gap), node.produce(topic, batch([b"c"], 42, 0, 11))] == [(0, 1), (0, 2)]


def test_the_sequence_numbers_of_a_rejected_batch_may_be_used_again_or_skipped():
    topic = create_topic()
    with Connection(leader_of(topic)[1]) as node:
        send = lambda sequence, key, value: node.produce(topic, batch([value], 43, 0, sequence, key))
        assert send(0, b"a", b"1") == (0, 0)
        assert [send(1, b"a", b"2")[0] for _ in range(2)] == [KafkaError.INVALID_RECORD] * 2
        assert [send(1, b"b", b"3") for _ in range(2)] == [(0, 1)] * 2
        assert send(2, b"a", b"4")[0] == KafkaError.INVALID_RECORD
        assert send(3, b"c", b"5") == (0, 2)


def test_announced_requests_that_never_arrive_block_no_producer():
    topic = create_topic()
    _, address = leader_of(topic)
    # Its checksum is slow in Python, and the node closes a connection that sends nothing for its first 5 s.
    large = batch([bytes(900_000)])
    stalled = [Connection(address) for _ in range(20)]
    for connection in stalled:
        connection.socket.sendall(struct.pack(">ih", 8 << 20, 0))
    with Connection(address) as node:
        # The node closes the stalled connections after 30 s.
        node.socket.settimeout(20)
        assert node.produce(topic, large)[0] == 0


def test_a_partition_is_read_once_however_often_a_fetch_names_it():
    topic, wanted = create_topic(), message_class("FetchRequest").FetchTopic
    with Connection(leader_of(topic)[1]) as node:
        node.produce(topic, batch([b"v"]))
        partitions = [wanted.FetchPartition(partition=0, fetch_offset=0, partition_max_bytes=1000)] * 3
        response = node.call("Fetch", 4, max_bytes=10_000, topics=[wanted(topic=topic, partitions=partitions)])
        assert [found.error_code for found in response.responses[0].partitions] == [0] + [
            KafkaError.INVALID_REQUEST
        ] * 2


def bomb(topic):
    """A Produce request of 200 KiB whose records decompress to 200 MiB."""
    packer = zlib.compressobj(9, wbits=31)
    records = b"".join(packer.compress(bytes(1 << 20)) for _ in range(200)) + packer.flush()
    checked = struct.pack(">hiqqqhii", 1, 0, 0, 0, -1, -1, -1, 1) + records
    data = struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, calc_crc32c(checked)) + checked
    head = struct.pack(
        f">hhihhhiih{len(topic)}siii", 0, 3, 7, -1, -1, -1, 1000, 1, len(topic), topic.encode(), 1, 0, len(data)
    )
    return head + data


def test_hostile_input_closes_only_its_own_connection():
    topic = create_topic()
    node_id, address = leader_of(topic)
    framed = lambda body: struct.pack(">I", len(body)) + body
    nodes = lambda: {node["name"]: node["pid"] for node in quorate_json("node", "list")[0]["nodes"]}
    pids = nodes()
    # This takes seconds, and a node closes a new connection that stays silent.
    bomb_frame = framed(bomb(topic))
    with Connection(address) as bystander:
        for attack in [
            b"GET / HTTP/1.1\r\n\r\n",
            struct.pack(">i", -1),
            struct.pack(">ih", 2 << 20, 3),
            framed(b""),
            framed(b"\0\3\0\1"),
            framed(struct.pack(">hhihi", 3, 1, 7, -1, 2**31 - 1)),
            framed(struct.pack(">hhihi", 3, 1, 7, -1, -2)),
            framed(struct.pack(">hhih", 3, 12, 7, -1) + b"\0\xff\xff\xff\xff\x0f"),
            framed(struct.pack(">hhih", 999, 0, 7, -1)),
            bomb_frame,
        ]:
            with Connection(address) as attacker:
                attacker.socket.sendall(attack)
                assert attacker.read_frame() is None, attack[:40]
            assert bystander.produce(topic, batch([b"v"]))[0] == 0
    assert nodes() == pids
    with open(f"/proc/{pids[f'node-{node_id}']}/status") as status:
        peak_kib = next(int(line.split()[1]) for line in status if line.startswith("VmHWM"))
    assert peak_kib < 200 << 10
