"""A member of a consumer group that uses only the .proto files. The numbered steps are those of groups.proto.

It favours clarity over speed. Each partition has one thread, which handles one record at a time and commits after each.
A failing record therefore holds back its whole partition, not only its key.

    member = Member(Cluster(["127.0.0.1:7301"]), "default/orders", "settlement", "worker-1", print)
    member.run()  # until member.stop()
"""
import itertools
import logging
import os
import secrets
import threading
import time

import grpc
from google.rpc import status_pb2
from quorate.v1 import common_pb2, directory_pb2, directory_pb2_grpc, groups_pb2, groups_pb2_grpc
from quorate.v1 import log_pb2, log_pb2_grpc, offsets_pb2, offsets_pb2_grpc

Log, Offsets = log_pb2_grpc.LogStub, offsets_pb2_grpc.OffsetsStub
# A new topic can reach the client before its leader, so UNKNOWN_TOPIC is temporary while the routes list the topic.
TEMPORARY = {"NOT_LEADER", "NO_LEADER", "FENCED", "HANDOFF", "BUSY", "DEGRADED", "DEADLINE", "UNKNOWN_TOPIC",
             "OBJECT_STORE_UNAVAILABLE"}
REJOIN = {"NOT_LEADER", "NO_LEADER", "BUSY", "STALE_MEMBER"}
KEEP_ALIVE = [("grpc.keepalive_time_ms", 1000), ("grpc.http2.ping_timeout_ms", 2000)]
CALL_SECONDS = 60
RECORD_MAX, RECORD_OVERHEAD, HEADERS_MAX = 1 << 20, 64, 256


class Refusal(Exception):
    def __init__(self, error):
        self.reason = common_pb2.Reason.Name(error.reason)
        super().__init__(f"{self.reason}: {error.message} ({error.subject}); {error.action}")


def refusal_of(error):
    """Returns the Refusal in a grpc.RpcError, or None after a transport error."""
    for name, value in error.trailing_metadata() or ():
        if name == "grpc-status-details-bin":
            for detail in status_pb2.Status.FromString(value).details:
                if detail.type_url == "type.googleapis.com/quorate.v1.Error":
                    return Refusal(common_pb2.Error.FromString(detail.value))
    return None


class Cluster:
    """Sends each request to the current leader. It reads the routes again after every failure."""

    def __init__(self, observers):
        self.observers, self.channels, self.routes = itertools.cycle(observers), {}, directory_pb2.Routes()

    def channel(self, address):
        if address not in self.channels:
            self.channels[address] = grpc.insecure_channel(address, KEEP_ALIVE)
        return self.channels[address]

    def refresh(self):
        directory = directory_pb2_grpc.DirectoryStub(self.channel(next(self.observers)))
        stream = directory.WatchRoutes(directory_pb2.WatchRoutesRequest(protocol_version=1), timeout=2)
        try:
            self.routes = next(stream, self.routes)
        except grpc.RpcError:
            pass  # The next refresh asks another observer.
        stream.cancel()

    def topic(self, name):
        return next((topic for topic in self.routes.topics if topic.name == name), None)

    def leader(self, partition):
        routes = getattr(self.topic(partition.topic), "partitions", ())
        leaders = [route.leader_node for route in routes if route.partition == partition.partition]
        return next((node.address for node in self.routes.nodes if node.id in leaders), None)

    def call(self, stub, method, request):
        """Calls the leader of `request.partition`, or else the observer leader. Retries the request unchanged."""
        deadline, failure = time.monotonic() + CALL_SECONDS, "no leader"
        while time.monotonic() < deadline:
            has_partition = hasattr(request, "partition")
            address = self.leader(request.partition) if has_partition else self.routes.observer_leader_address
            if address:
                try:
                    return getattr(stub(self.channel(address)), method)(request, timeout=15)
                except grpc.RpcError as error:
                    failure = refusal_of(error) or error
                    if isinstance(failure, Refusal) and failure.reason not in TEMPORARY:
                        raise failure from None
            time.sleep(0.05)
            self.refresh()
        raise TimeoutError(f"{method}: {failure}")

    def ensure_topic(self, name, partitions):
        request = directory_pb2.CreateTopicRequest(topic=name, partitions=partitions)
        try:
            self.call(directory_pb2_grpc.AdminStub, "CreateTopic", request)
        except Refusal as refusal:
            if refusal.reason != "ALREADY_EXISTS":
                raise


class Member:
    """Calls `handler(partition, record, attempt)` for each record. If it raises, the record is retried."""

    def __init__(self, cluster, topic, group, name, handler, max_deliveries=8, retry_ms=1000, revoke_timeout_ms=0):
        self.cluster, self.handler, self.max_deliveries, self.retry_ms = cluster, handler, max_deliveries, retry_ms
        self.identity = groups_pb2.MemberIdentity(
            group=group, topic=topic, member_id=os.urandom(16), name=name, revoke_timeout_ms=revoke_timeout_ms
        )
        self.lock, self.changed = threading.Lock(), threading.Event()
        self.owners = {}  # (partition, grant epoch) -> Owner
        self.group_epoch, self.interval, self.stopping, self.error = 0, 0.5, False, None

    def run(self):
        """Step 1: keeps a session until `stop`, or until an error that a retry cannot fix."""
        while not self.has_stopped():
            self.cluster.refresh()
            if self.cluster.routes.observer_leader_address:
                self.session(self.cluster.routes.observer_leader_address)
            time.sleep(0.05)
        if self.error:
            raise self.error

    def stop(self, error=None):
        """Step 6: releases all partitions. The heartbeats end after that, which closes the stream."""
        with self.lock:
            self.stopping, self.error = True, self.error or error
        self.revoke_all()

    def revoke_all(self):
        with self.lock:
            for owner in self.owners.values():
                owner.revoked.set()
        self.changed.set()

    def has_stopped(self):
        with self.lock:
            return self.stopping and all(owner.state != "held" for owner in self.owners.values())

    def session(self, address):
        ended = threading.Event()
        stream = groups_pb2_grpc.GroupsStub(self.cluster.channel(address)).Join(self.heartbeats(ended))
        try:
            for response in stream:
                if response.HasField("assignment"):
                    self.assign(response.assignment)
                elif (refusal := Refusal(response.error)).reason not in REJOIN:
                    self.stop(refusal)
                elif refusal.reason == "STALE_MEMBER":
                    self.revoke_all()
        except grpc.RpcError:
            pass  # The partitions continue while the member looks for the next observer leader.
        ended.set()

    def heartbeats(self, ended):
        while not ended.is_set() and not self.has_stopped():
            self.changed.clear()
            with self.lock:
                heartbeat = groups_pb2.MemberHeartbeat(
                    identity=self.identity,
                    group_epoch=self.group_epoch,
                    held=[owner.grant for owner in self.owners.values() if owner.state == "held"],
                    lost=[owner.grant for owner in self.owners.values() if owner.state == "lost"],
                )
            yield heartbeat
            self.changed.wait(self.interval)

    def assign(self, assignment):
        with self.lock:
            if assignment.group_epoch < self.group_epoch:
                return
            self.group_epoch, self.interval = assignment.group_epoch, assignment.heartbeat_interval_ms / 1000
            grants = {(grant.partition, grant.epoch): grant for grant in assignment.grants}
            for key in self.owners.keys() - grants.keys():
                self.owners[key].revoked.set()
                if self.owners[key].state != "held":
                    del self.owners[key]
            for key in () if self.stopping else grants.keys() - self.owners.keys():
                self.owners[key] = Owner(self, grants[key])
                self.owners[key].start()


class Owner(threading.Thread):
    """Consumes one partition under one grant."""

    def __init__(self, member, grant):
        super().__init__(daemon=True)
        self.member, self.cluster, self.identity, self.grant = member, member.cluster, member.identity, grant
        self.partition = log_pb2.Partition(topic=self.identity.topic, partition=grant.partition)
        self.revoked, self.state, self.sequence = threading.Event(), "held", itertools.count(1)

    def run(self):
        try:
            self.consume()
            self.commit(release=True)  # Step 4.
            self.state = "released"
        except Exception as error:
            if not (isinstance(error, Refusal) and error.reason == "STALE_MEMBER"):
                self.member.stop(error)
            self.state = "lost"  # Step 5.
        self.member.changed.set()

    def commit(self, **parts):
        request = offsets_pb2.CommitRequest(
            partition=self.partition, group=self.identity.group, epoch=self.grant.epoch, **parts
        )
        request.sequence = next(self.sequence) if parts else 0
        return self.cluster.call(Offsets, "Commit", request)

    def progress(self):
        request = offsets_pb2.DescribeOffsetsRequest(partition=self.partition, group=self.identity.group)
        return self.cluster.call(Offsets, "DescribeOffsets", request).progress

    def fetch(self, offset, partition=None):
        request = log_pb2.FetchRequest(
            partition=partition or self.partition, offset=offset, min_bytes=1, max_wait_ms=500, as_records=True
        )
        response = self.cluster.call(Log, "Fetch", request)
        return response.records.records, response.next_offset

    def consume(self):
        request = offsets_pb2.ClaimRequest(
            partition=self.partition, group=self.identity.group, grant=self.grant, member=self.identity.name
        )
        self.claim = self.cluster.call(Offsets, "Claim", request)  # Step 2.
        self.claimed_at, progress = time.monotonic(), self.claim.progress
        offset = progress.offset
        if not progress.HasField("offset"):
            offset = self.commit(seek=self.claim.low_watermark).offset  # A new group starts at the earliest record.
        while not self.revoked.is_set():  # Step 3.
            for requeued in self.commit().requeued:
                self.deliver_requeued(requeued)
            records, next_offset = self.fetch(offset)
            for record in records:
                self.acknowledge_gap(offset, record.offset)
                offset = record.offset + 1
                if not any(acked.start <= record.offset < acked.end for acked in progress.acked):
                    self.deliver(record, progress, acks=[dict(start=record.offset, end=offset)])
            self.acknowledge_gap(offset, next_offset)
            offset = next_offset

    def acknowledge_gap(self, start, end):
        """The committed offset would otherwise stop at these offsets, which have no records."""
        if start < end:
            self.commit(acks=[dict(start=start, end=end)])

    def read_one(self, offset, partition=None):
        try:
            records, _ = self.fetch(offset, partition)
        except Refusal as refusal:
            if refusal.reason != "OFFSET_OUT_OF_RANGE":
                raise
            return None
        return records[0] if records and records[0].offset == offset else None

    def read_copy(self, progress, offset):
        """Rebuilds a record that retention has deleted from its dead letter."""
        ids = [copy.dead_letter for copy in progress.copies if copy.offset == offset]
        record = ids and self.read_one(ids[0], log_pb2.Partition(topic=f"dlq/{self.identity.group}"))
        if record:
            own = max(index for index, header in enumerate(record.headers) if header.name == "dlq.group")
            keys = [header.value for header in record.headers[own:] if header.name == "dlq.idempotency_key"]
            record.offset, record.idempotency_key = offset, b"".join(keys)
            del record.headers[own:]
        return record

    def deliver_requeued(self, offset):
        progress = self.progress()
        record = self.read_one(offset) or self.read_copy(progress, offset)
        if record:
            self.deliver(record, progress, requeued_acks=[offset])
        else:
            logging.error("the requeued record %s/%s is no longer in the log", self.grant.partition, offset)
            self.commit(requeued_acks=[offset])

    def deliver(self, record, progress, **ack):
        """Tries a record until it succeeds or is dead-lettered, and then commits `ack`. A revocation interrupts it."""
        offset = record.offset
        attempt = next((range.attempt for range in progress.delivered if range.start <= offset < range.end), 0)
        retry = next((retry for retry in progress.retries if retry.offset == offset), offsets_pb2.Retry())
        delay = (retry.not_before_us - self.claim.log_time_us) / 1e6 - (time.monotonic() - self.claimed_at)
        dead_letter_id = retry.dead_letter_id
        while not dead_letter_id:
            if self.revoked.wait(max(delay, 0)):
                return
            reason = "the previous owner ended without a result"
            if attempt < self.member.max_deliveries:
                attempt += 1
                # Count the delivery first, so that a record that crashes the process also runs out of attempts.
                self.commit(delivered=[dict(start=offset, end=offset + 1, attempt=attempt)])
                try:
                    self.member.handler(self.grant.partition, record, attempt)
                    break
                except Exception as error:
                    reason = repr(error)
            if attempt >= self.member.max_deliveries:
                dead_letter_id = secrets.randbits(64) | 1
            nack = offsets_pb2.Nack(offset=offset, attempt=attempt, reason=reason, dead_letter_id=dead_letter_id)
            nack.delay_ms = min(self.member.retry_ms << (attempt - 1), 300_000)
            self.commit(nacks=[nack])
            delay = nack.delay_ms / 1000
        if dead_letter_id:
            self.publish_dead_letter(record, attempt, dead_letter_id)
        self.commit(**ack)

    def publish_dead_letter(self, record, attempts, dead_letter_id):
        """Follows docs/reference/formats.md, "Dead letter"."""
        group, topic, number = self.identity.group, self.identity.topic, self.grant.partition
        route = self.cluster.topic(topic)
        topic_id, origin_id = route.topic_id.hex(), route.origin_id.hex()
        letter = log_pb2.Record(value=record.value, headers=record.headers, timestamp_us=record.timestamp_us)
        letter.idempotency_key = f"dlq/{origin_id}/{number}/{record.offset}/{dead_letter_id:016x}".encode()
        if record.HasField("key"):
            letter.key = record.key
        origin = dict(group=group, topic=topic, topic_id=topic_id, partition=number, offset=record.offset)
        for name, value in [*origin.items(), ("attempts", attempts)]:
            letter.headers.add(name=f"dlq.{name}", value=str(value).encode())
        if record.idempotency_key:
            letter.headers.add(name="dlq.idempotency_key", value=record.idempotency_key)
        for f in (f for retry in self.progress().retries if retry.offset == record.offset for f in retry.failures):
            letter.headers.add(name="dlq.failure", value=f"{f.attempt}\t{f.at_us}\t{f.member}\t{f.reason}".encode())
        # The protobuf encoding of a header is longer than the stored one.
        if letter.ByteSize() + RECORD_OVERHEAD > RECORD_MAX or len(letter.headers) > HEADERS_MAX:
            letter.value = b""
            del letter.headers[: len(record.headers)]
            letter.headers.add(name="dlq.truncated", value=b"true")
        self.cluster.ensure_topic(f"dlq/{group}", 1)
        request = log_pb2.PublishRequest(partition=dict(topic=f"dlq/{group}"), records=dict(records=[letter]))
        for exception in self.cluster.call(Log, "PublishOnce", request).receipt.exceptions:
            # After a conflict, an earlier owner has stored it, and only one of the two copies is truncated.
            if exception.HasField("refused") and exception.refused.reason != common_pb2.KEY_CONFLICT:
                raise Refusal(exception.refused)
