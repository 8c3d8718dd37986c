"""Planned restarts under load. No call of the application reports an error, and no record is lost or repeated."""

import os
import pathlib
import signal
import threading
import time

import pytest
from confluent_kafka import KafkaException, TopicPartition

from support import Connection, Load, committed, consumer, create_topic, quorate, quorate_json, unique, until

PARTITIONS = 4
# Seconds between a member's commits.
COMMIT_INTERVAL = 0.05


class Member(threading.Thread):
    """Commits regularly and when its partitions are revoked, as Kafka's documentation advises. Notes every error."""

    def __init__(self, group, topic, **settings):
        super().__init__(daemon=True)
        self.topic, self.client, self.is_stopping = topic, consumer(group, **settings), False
        self.owned, self.uncommitted, self.seen, self.errors = set(), {}, [], []
        self.client.subscribe([topic], on_assign=self.on_assign, on_revoke=self.on_revoke, on_lost=self.on_lost)
        self.start()

    def on_assign(self, _, partitions):
        self.owned = self.owned | {assigned.partition for assigned in partitions}

    def on_revoke(self, _, partitions):
        self.commit()
        self.owned = self.owned - {revoked.partition for revoked in partitions}

    def on_lost(self, _, partitions):
        self.errors.append(f"lost {partitions}")
        self.on_revoke(_, partitions)

    def commit(self):
        offsets = [TopicPartition(self.topic, partition, offset) for partition, offset in self.uncommitted.items()]
        self.uncommitted = {}
        try:
            results = self.client.commit(offsets=offsets, asynchronous=False) if offsets else []
            self.errors += [result.error for result in results if result.error]
        except KafkaException as error:
            self.errors.append(error)

    def run(self):
        next_commit = 0
        while not self.is_stopping:
            record = self.client.poll(COMMIT_INTERVAL)
            if record is not None and record.error():
                self.errors.append(record.error())
            elif record is not None:
                self.seen.append((time.monotonic(), record.partition(), int(record.value())))
                self.uncommitted[record.partition()] = record.offset() + 1
            if time.monotonic() >= next_commit:
                self.commit()
                next_commit = time.monotonic() + COMMIT_INTERVAL
        self.client.close()


class Application:
    """A producer, and a consumer group."""

    def __init__(self, members, **settings):
        self.group, self.topic = unique("group"), create_topic(PARTITIONS)
        self.members = [Member(self.group, self.topic, **settings) for _ in range(members)]
        self.wait_for_assignment()
        self.load = Load(self.topic, PARTITIONS)
        self.progress()

    def wait_for_assignment(self):
        share = PARTITIONS // len(self.members)
        until("an even assignment", lambda: all(len(member.owned) == share for member in self.members))

    def progress(self):
        """Waits until a new record has been produced, consumed and committed in each partition."""
        self.load.progress()
        produced = self.load.sent // PARTITIONS
        until("commits", lambda: all((offset or 0) > produced for offset in committed(self.group, self.topic)))

    def stop_and_audit(self):
        self.wait_for_assignment()
        self.progress()
        self.load.stop_and_audit()
        until("the group to catch up", lambda: quorate_json("group", "lag", self.group)[0]["lag"] == 0)
        # A member that leaves starts a rebalance, so all stop together.
        for member in self.members:
            member.is_stopping = True
        for member in self.members:
            member.join()
        assert self.load.failed == []
        assert [error for member in self.members for error in member.errors] == []
        seen = sorted(record for member in self.members for record in member.seen)
        assert sorted(number for *_, number in seen) == list(range(self.load.sent))
        print("\nlongest pause of each partition, in ms")
        print("  Kafka producer:", longest_pauses(self.load.reported_at))
        print("  Kafka group:", longest_pauses([(at, partition) for at, partition, _ in seen]))


def longest_pauses(events):
    times = [[at for at, partition in events if partition == wanted] for wanted in range(PARTITIONS)]
    return [round(1000 * max(later - earlier for earlier, later in zip(each, each[1:]))) for each in times]


def processes():
    return {node["name"]: node for node in quorate_json("node", "list")[0]["nodes"]}


def restart(name):
    """Does what `systemctl restart` does, and waits until `quorate node list` shows the new process as up."""
    old = processes()[name]
    main_pid = old["pid"]
    if old["role"] == "server":
        # The service's main process is the supervisor.
        main_pid = int(pathlib.Path(f"/proc/{main_pid}/stat").read_text().rsplit(")", 1)[1].split()[1])
    # `quorate dev` starts it again.
    os.kill(main_pid, signal.SIGTERM)

    def is_back():
        new = processes()[name]
        return new["pid"] not in (0, old["pid"]) and new["health"] == "up" and "no vote" not in new["state"]

    until(f"the restart of {name}", is_back, interval=0.25)
    print(f"{time.strftime('%T')} restarted {name}")


def wait_until_healthy():
    until("a healthy cluster", lambda: "Nothing to do" in quorate("why", check=False).stdout, interval=0.25)


# `quorate dev` has no initial rebalance delay. A second cooperative member would therefore cause an ordinary rebalance
# at the new coordinator, in which a commit can fail, as it can in Kafka.
@pytest.mark.parametrize("assignor, members", [("range", 2), ("cooperative-sticky", 1)])
def test_no_commit_fails_when_the_coordinator_is_stopped(assignor, members):
    wait_until_healthy()
    application = Application(members, **{"partition.assignment.strategy": assignor})
    with Connection() as node:
        restart(f"node-{node.coordinator(application.group)[0]}")
    application.stop_and_audit()


# On an overloaded machine, nodes have faults, and each fault delays a drain by 30 s.
@pytest.mark.timeout(600)
def test_no_request_fails_in_a_rolling_restart():
    """Follows docs/operations/maintenance.md. The members have the client's default heartbeat interval."""
    application = Application(2, **{"heartbeat.interval.ms": 3000})
    wait_until_healthy()
    for name in ["observer-1", "observer-2", "observer-3"]:
        restart(name)
        wait_until_healthy()
    for name in ["node-1", "node-2", "node-3"]:
        quorate("node", "drain", name)
        restart(name)
        quorate("node", "undrain", name)
        wait_until_healthy()
    application.stop_and_audit()
