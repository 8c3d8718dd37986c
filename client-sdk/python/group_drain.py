"""Consumes partition 0 of a topic to its end in a new group, and prints the offsets. Started by run.py."""
import argparse
import concurrent.futures
import sys
import time
import uuid

parser = argparse.ArgumentParser()
parser.add_argument("--stubs", required=True)
parser.add_argument("--topic", required=True)
parser.add_argument("observers", nargs="+")
args = parser.parse_args()
sys.path.insert(0, args.stubs)
sys.dont_write_bytecode = True

from group_consumer import Cluster, Member, Offsets  # noqa: E402
from quorate.v1 import offsets_pb2  # noqa: E402

cluster, group = Cluster(args.observers), f"python-{uuid.uuid4().hex[:8]}"
member = Member(cluster, args.topic, group, "drain", lambda _partition, record, _attempt: print(record.offset))
running = concurrent.futures.ThreadPoolExecutor(1).submit(member.run)
request = offsets_pb2.DescribeOffsetsRequest(partition=dict(topic=args.topic), group=group)
deadline = time.monotonic() + 60
try:
    while (state := cluster.call(Offsets, "DescribeOffsets", request)).progress.offset < state.readable_end:
        assert time.monotonic() < deadline and not running.done(), state
        time.sleep(0.05)
finally:
    member.stop()
    running.result()
