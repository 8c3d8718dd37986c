"""Runs two members of the group `python` on the topic `python-group`. Started by run.py."""
import argparse
import concurrent.futures
import os
import sys
import time

parser = argparse.ArgumentParser()
parser.add_argument("--stubs", required=True)
parser.add_argument("observers", nargs="+")
args = parser.parse_args()
sys.path.insert(0, args.stubs)
sys.dont_write_bytecode = True

from group_consumer import Cluster, Log, Member, Offsets, Refusal  # noqa: E402
from quorate.v1 import log_pb2, offsets_pb2  # noqa: E402

TOPIC, GROUP = "default/python-group", "python"
PARTITIONS = [log_pb2.Partition(topic=TOPIC, partition=number) for number in range(3)]
cluster = Cluster(args.observers)
threads = concurrent.futures.ThreadPoolExecutor(2)
members = {}  # Member -> the future of its `run`
received = set()  # (member, partition, value, attempt)


def join(name):
    def handler(partition, record, attempt):
        received.add((name, partition, record.value.decode().strip(), attempt))
        if record.value.strip() == b"poison":
            raise ValueError("not an order")

    # With the longest revoke timeout, a partition moves only if its owner releases it.
    member = Member(cluster, TOPIC, GROUP, name, handler, max_deliveries=2, retry_ms=10, revoke_timeout_ms=300_000)
    members[member] = threads.submit(member.run)
    return member


def until(what, condition):
    """Waits until the condition holds for the partitions' descriptions, and returns them."""
    deadline = time.monotonic() + 60
    while True:
        requests = [offsets_pb2.DescribeOffsetsRequest(partition=p, group=GROUP) for p in PARTITIONS]
        states = [cluster.call(Offsets, "DescribeOffsets", request) for request in requests]
        if condition(states):
            return states
        for run in filter(concurrent.futures.Future.done, members.values()):
            run.result()
        assert time.monotonic() < deadline, f"timed out waiting until {what}: {states}"
        time.sleep(0.05)


def publish(partition, value):
    records = log_pb2.Records(producer_id=os.urandom(16), records=[log_pb2.Record(value=value.encode())])
    request = log_pb2.PublishRequest(partition=partition, records=records)
    return cluster.call(Log, "PublishOnce", request).receipt.base_offset


def consumed():
    """Waits until nothing is unacknowledged, and returns the deliveries since the last call."""
    until("there is no lag", lambda states: all(state.HasField("lag") and state.lag == 0 for state in states))
    deliveries = set(received)
    received.clear()
    return deliveries


def check_owners(value, names):
    """Waits until these members own the partitions. Each must then receive its new records, and no old ones."""
    states = until(f"the owners are {names}", lambda states: {state.member for state in states} == names)
    for partition in PARTITIONS:
        publish(partition, value)
    deliveries = consumed()
    assert deliveries == {(state.member, number, value, 1) for number, state in enumerate(states)}, deliveries
    return states


def main():
    cluster.ensure_topic(TOPIC, len(PARTITIONS))
    first = join("first")
    before = check_owners("one", {"first"})
    join("second")
    after = check_owners("two", {"first", "second"})

    moved = next(number for number, state in enumerate(after) if state.member == "second")
    stale = offsets_pb2.CommitRequest(partition=PARTITIONS[moved], group=GROUP, epoch=before[moved].epoch, seek=0)
    try:
        cluster.call(Offsets, "Commit", stale)
        raise SystemExit("the previous owner's commit was accepted")
    except Refusal as refusal:
        assert refusal.reason == "STALE_MEMBER", refusal

    forged = offsets_pb2.ClaimRequest(partition=PARTITIONS[0], group=GROUP, member="forger", grant=dict(epoch=2**64 - 1))
    try:
        cluster.call(Offsets, "Claim", forged)
        raise SystemExit("an invented grant was accepted")
    except Refusal as refusal:
        assert refusal.reason == "STALE_MEMBER", refusal

    first.stop()
    members[first].result()
    check_owners("three", {"second"})

    publish(PARTITIONS[0], "poison")
    offset = publish(PARTITIONS[0], "four")
    assert consumed() == {("second", 0, "poison", 1), ("second", 0, "poison", 2), ("second", 0, "four", 1)}
    cluster.call(Offsets, "Requeue", offsets_pb2.RequeueRequest(partition=PARTITIONS[0], group=GROUP, offset=offset))
    assert consumed() == {("second", 0, "four", 1)}
    publish(PARTITIONS[0], "poison".ljust((1 << 20) - 64))
    assert consumed() == {("second", 0, "poison", 1), ("second", 0, "poison", 2)}
    print("python: two members shared 3 partitions; a stale commit was refused; 2 dead letters; 1 record requeued")


try:
    main()
finally:
    for member in members:
        member.stop()
