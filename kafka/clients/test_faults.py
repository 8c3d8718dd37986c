"""Nodes are killed and paused under load, and every record is accounted for."""

import contextlib
import os
import signal
import threading

import pytest
from confluent_kafka import KafkaError, KafkaException

from support import (
    BOOTSTRAP,
    Connection,
    Load,
    committed,
    consumer,
    create_topic,
    fill,
    leader_of,
    quorate,
    quorate_json,
    unique,
    until,
)


def data_nodes():
    return {node["id"]: node for node in quorate_json("node", "list")[0]["nodes"] if node["role"] == "server"}


@pytest.fixture(autouse=True)
def healthy_cluster():
    until("all nodes to be up", lambda: all(node["health"] == "up" for node in data_nodes().values()))


def kill(node_id, how=signal.SIGKILL):
    """Ends a node's process, and waits until it has been restarted."""
    pid = data_nodes()[node_id]["pid"]
    os.kill(pid, how)
    until("the restart", lambda: (node := data_nodes()[node_id])["pid"] != pid and node["health"] == "up")


@contextlib.contextmanager
def paused(*node_ids):
    pids = [data_nodes()[node_id]["pid"] for node_id in node_ids]
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        yield
    finally:
        for pid in pids:
            # A supervisor may have replaced a node that did not respond.
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)


class Reader(threading.Thread):
    """A group member that commits after each poll."""

    def __init__(self, group, topic):
        super().__init__(daemon=True)
        self.client, self.seen, self.is_stopping = consumer(group), set(), False
        self.client.subscribe([topic])
        self.start()

    def run(self):
        while not self.is_stopping:
            self.seen |= {int(record.value()) for record in self.client.consume(1000, 0.1) if not record.error()}
            # A commit fails during a rebalance, and if there is nothing new.
            with contextlib.suppress(KafkaException):
                self.client.commit(asynchronous=False)
        self.client.close()


def test_no_record_fails_in_a_handoff():
    topic = create_topic()
    load, (first, _) = Load(topic, 1), leader_of(topic)
    for step in range(3):
        quorate("leader", "handoff", f"{topic}/0", "--to", f"node-{(first + step) % 3 + 1}")
        load.progress()
    load.stop_and_audit()
    assert load.failed == []


def test_a_planned_restart_repeats_no_record_even_without_idempotence():
    topic = create_topic()
    load = Load(topic, 1, **{"enable.idempotence": False, "max.in.flight": 1})
    kill(leader_of(topic)[0], signal.SIGTERM)
    load.progress()
    load.stop_and_audit()
    assert load.failed == []


def test_killing_a_leader_and_the_coordinator_loses_and_repeats_nothing():
    group, topic = unique("group"), create_topic(3)
    load, readers = Load(topic, 3), [Reader(group, topic) for _ in range(2)]
    seen = lambda: readers[0].seen | readers[1].seen
    until("both members to read", lambda: all(reader.seen for reader in readers))
    for victim in [lambda: leader_of(topic)[0], lambda: Connection().coordinator(group)[0]]:
        kill(victim())
        load.progress()
    load.stop_and_audit()
    assert load.failed == []
    until("the group to catch up", lambda: quorate_json("group", "lag", group)[0]["lag"] == 0)
    assert seen() == set(range(load.sent))
    for reader in readers:
        reader.is_stopping = True
        reader.join()


def test_a_producer_goes_on_after_an_outage_longer_than_its_delivery_timeout():
    topic = create_topic()
    load = Load(topic, 1, **{"delivery.timeout.ms": 1500, "request.timeout.ms": 1000})
    with paused(*({1, 2, 3} - {leader_of(topic)[0]})):
        first = load.sent
        until("batches to expire", lambda: max(load.failed, default=0) > first + 300)
    load.progress()
    load.stop_and_audit()


def test_a_paused_coordinator_cannot_commit_after_another_has_taken_over():
    group, topic = unique("group"), create_topic()
    fill(topic, 1, 5)
    node_id, address = Connection().coordinator(group)
    other = next(other for other in BOOTSTRAP.split(",") if other != address)
    with Connection(address) as stale, Connection(other) as current:
        old = until("a member", lambda: stale.join_alone(group, topic))
        assert stale.commit(group, *old, topic, 1) == 0
        assert current.join_alone(group, topic) is None, "a group has one coordinator"
        with paused(node_id):
            new = until("the takeover", lambda: current.join_alone(group, topic))
            until("a commit", lambda: current.commit(group, *new, topic, 4) == 0)
        assert stale.commit(group, *old, topic, 2) in [KafkaError.NOT_COORDINATOR, KafkaError.UNKNOWN_MEMBER_ID]
    assert committed(group, topic) == [4]
