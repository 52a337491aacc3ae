"""End a chaos run: wait until transactions are decided and groups are drained, and read all queues."""

import threading
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import grpc
from google.protobuf.text_format import MessageToString

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.cluster.field import Field
from tests.cluster.load import Load
from tests.support.waiting import wait_for
from tests.workloads.bodies import digest, id_of, now_us
from tests.workloads.history import Calm, Drained, History, Log, Record, Stand, encode, read

GROUPS = ("workers", "audit")
DECIDED_S = 240.0
MOVED_S = 240.0
"""Groups must make progress within this time. Their total backlog depends on the load and the machine."""
DRAINED_S = 900.0
CALL_S = 30.0
PAUSE_S = 1.0
"""The polling interval. Each poll costs the nodes about as much as a few messages."""
BROWSE_MAX = 1_000
CHECK_GAP_US_MAX = 60_000_000
OLDEST_IN_DOUBT = admin_pb2.ListTransactionsRequest(in_doubt=True, limit=3)


class Settled:
    """Records the final state of a healed cluster as history events."""

    def __init__(self, field: Field, topic: str, queues: int, load: Load) -> None:
        self.field = field
        self.topic = topic
        self.queues = queues
        self.load = load
        self.events: list[History] = []
        self.done = 0
        """The number of messages that the groups had acknowledged at the last poll."""

    def settle(self) -> None:
        """Stop the load, wait for the cluster to settle and read its state. Raises TimeoutError."""
        self.field.wait_whole()
        began = now_us()
        self.load.stop()
        try:
            wait_for("every transaction decided", lambda: not self._unsettled(), DECIDED_S, PAUSE_S)
        except TimeoutError as error:
            raise TimeoutError("\n".join([str(error), *self._unsettled()])) from None
        for producer in self.load.producers:
            self.events.append(Calm("harness", began, now_us(), producer.name, CHECK_GAP_US_MAX))
        ends = self._read_queues()
        self._drain(ends)
        self.load.end()

    def _admins(self) -> Iterator[admin_pb2_grpc.AdminStub]:
        for node in self.field.nodes:
            with node.channel() as channel:
                yield admin_pb2_grpc.AdminStub(channel)

    def _unsettled(self) -> list[str]:
        """Describe each replica that is unhealthy or has a transaction in doubt. Ask all nodes, since one may lag."""
        self.load.expect_running()
        found = []
        for node, admin in zip(self.field.nodes, self._admins(), strict=True):
            try:
                shards = admin.GetClusterStatus(admin_pb2.GetClusterStatusRequest(), timeout=CALL_S).shards
                unsettled = [shard for shard in shards if shard.in_doubt or shard.health != "ok"]
                found += [f"{node.name}: {MessageToString(shard, as_one_line=True)}" for shard in unsettled]
                if unsettled:
                    oldest = admin.ListTransactions(OLDEST_IN_DOUBT, timeout=CALL_S).transactions
                    found += [f"{node.name}: {MessageToString(each, as_one_line=True)}" for each in oldest]
            except grpc.RpcError as error:
                found.append(f"{node.name}: {error.code()} {error.details()}")
        return found

    def _read_queues(self) -> list[int]:
        """Reads every queue at its leader; returns where each ends."""
        shards = self.field.cluster.create_topic(self.topic, self.queues).queue_shards
        ends = []
        for queue, shard in enumerate(shards):
            log = wait_for(f"queue {queue} read", lambda queue=queue, shard=shard: self._read_queue(queue, shard))
            self.events.append(log)
            ends.append(log.next_offset)
        return ends

    def _read_queue(self, queue: int, shard: int) -> Log | None:
        """Read one whole queue. Return None if its shard's leader has just changed."""
        leader = self.field.wait_whole()[shard]
        with self.field.cluster.node(leader).channel() as channel:
            try:
                return read_queue(admin_pb2_grpc.AdminStub(channel), self.topic, queue)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise
        return None

    def _drain(self, ends: list[int]) -> None:
        """Wait until every group is drained. Raises TimeoutError if they stall or take too long."""
        began = moved = time.monotonic()
        done, pause = 0, threading.Event()
        while not self._is_drained(ends):
            now = time.monotonic()
            if self.done > done:
                done, moved = self.done, now
            if now - moved > MOVED_S or now - began > DRAINED_S:
                raise TimeoutError(f"groups have done {done} of {len(GROUPS) * sum(ends)} messages, and get on no more")
            pause.wait(PAUSE_S)

    def _is_drained(self, ends: list[int]) -> bool:
        """Return whether every group is at the end of every queue, and if so record that."""
        self.load.expect_running()
        events: list[History] = []
        watermarks = [self._ack_watermarks(group, events) for group in GROUPS]
        self.done = sum(sum(each.values()) for each in watermarks)
        if any([each.get(queue, 0) for queue in range(len(ends))] != ends for each in watermarks):
            return False
        places = [(group, queue) for group in GROUPS for queue in range(len(ends))]
        events += [Drained("harness", now_us(), now_us(), group, self.topic, queue) for group, queue in places]
        self.events += events
        return True

    def _ack_watermarks(self, group: str, events: list[History]) -> dict[int, int]:
        """Return a group's ack watermark on each queue, as the metadata leader sees it. It may lag but never leads."""
        began = now_us()
        watermarks: dict[int, int] = {}
        for admin in self._admins():
            try:
                reply = admin.GetGroup(admin_pb2.GetGroupRequest(name=group), timeout=CALL_S)
            except grpc.RpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise
                continue
            for one in reply.group.queues:
                if one.topic == self.topic and one.floor_offset >= watermarks.get(one.queue, 0):
                    watermarks[one.queue] = one.floor_offset
        for queue, watermark in watermarks.items():
            events.append(Stand("harness", began, now_us(), group, self.topic, queue, watermark, watermark))
        return watermarks


def read_queue(admin: admin_pb2_grpc.AdminStub, topic: str, queue: int) -> Log:
    """Read all records of one queue."""
    began, offset, first = now_us(), 0, None
    records: list[Record] = []
    while True:
        request = admin_pb2.BrowseRequest(topic=topic, queue=queue, offset=offset, records_max=BROWSE_MAX)
        reply = admin.Browse(request, timeout=CALL_S)
        for delivery in reply.deliveries:
            first = delivery.first_offset if first is None else first
            records += [
                Record(delivery.first_offset + place, id_of(record.body), digest(record.body))
                for place, record in enumerate(delivery.records.records)
            ]
        if not reply.deliveries:
            end = reply.next_offset
            return Log("harness", began, now_us(), topic, queue, end if first is None else first, end, tuple(records))
        offset = reply.next_offset


def gather(histories: Iterable[Path], events: Iterable[History], whole: Path) -> None:
    """Merge history files and further events into one file."""
    with whole.open("wb") as file:
        for path in histories:
            for event in read(path):
                file.write(encode(event) + b"\n")
        for event in events:
            file.write(encode(event) + b"\n")
