"""The connections, streams and memory that a client can take from a node are bounded."""

import asyncio
import subprocess
import sys
from pathlib import Path

import grpc
import pytest

from tallymq.proto import admin_pb2, frames_pb2, messaging_pb2
from tallymq.proto.broker_logic import batches
from tallymq.proto.broker_logic.batches import FRAME_HEADERS_MAX, HEADERS_MAX, check_frame
from tallymq.proto.broker_logic.decoding import batches_of
from tallymq.proto.broker_logic.model import EncodedBatch
from tallymq.service.core.errors import Refused
from tallymq.service.core.shares.time_slices import ITERATION_BYTES_MAX, Pace
from tallymq.service.core.transactions import sessions
from tallymq.service.fronts.grpc import calls, fields
from tests.service.bad_requests import field
from tests.support.checks import CHECK, session_of
from tests.support.service.running import SECONDS, Running, batch, bodies, error_info, running
from tests.support.service.streams import Deaf
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

M = messaging_pb2


async def test_connections_beyond_the_limit_are_closed_and_the_others_served(tmp_path: Path) -> None:
    async with running(tmp_path, instant=True, connections_max="5") as node:
        await node.create_topic(queue_count=1)
        address = node.node.address
        pairs = [await asyncio.open_connection(address.host, address.port) for _ in range(12)]
        try:
            await until(lambda: sum(reader.at_eof() for reader, _ in pairs) == 12 - 4)
            await node.messaging.Publish(M.PublishRequest(batches=[batch("transfers", bodies("a"))]), timeout=SECONDS)
        finally:
            for _, writer in pairs:
                writer.close()


@pytest.mark.parametrize(("hard", "room"), [(1_000, 232), (10_000, 500)])
def test_connections_leave_the_store_its_files(hard: int, room: int) -> None:
    """This runs in its own process, because a lowered hard limit cannot be raised again."""
    program = (
        "import resource; from tallymq.service.server.open_files import raise_file_limit; "
        f"resource.setrlimit(resource.RLIMIT_NOFILE, (300, {hard})); print(raise_file_limit(500))"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert int(done.stdout) == room


@pytest.mark.parametrize("rpc", ["Produce", "Session", "Subscribe", "Fetch", "Browse"])
async def test_long_lived_calls_are_counted_before_anything_is_read(tmp_path: Path, rpc: str) -> None:
    async with running(tmp_path, instant=True, sessions_max="2", subscriptions_max="2") as node:
        route = await node.create_topic(queue_count=1)
        service = "Admin" if rpc == "Browse" else "Messaging"
        path = f"/tallymq.v1.{service}/{rpc}"
        if rpc in ("Fetch", "Browse"):
            fetch = M.FetchRequest(topic=route.topic, consumer_group="g", consumer=1, wait_ms=20_000)
            browse = admin_pb2.BrowseRequest(topic=route.topic, wait_ms=20_000)
            request = (fetch if rpc == "Fetch" else browse).SerializeToString()
            waiting = [asyncio.ensure_future(node.channel.unary_unary(path)(request)) for _ in range(5)]
        else:
            waiting = [asyncio.ensure_future(node.channel.stream_stream(path)().read()) for _ in range(5)]
        try:
            await until(lambda: sum(each.done() for each in waiting) == 3)
            refused = [each.exception() for each in waiting if each.done()]
            assert [error_info(error).reason for error in refused] == ["TOO_MANY_STREAMS"] * 3
        finally:
            for each in waiting:
                each.cancel()


@pytest.mark.parametrize("rpc", ["Session", "Subscribe"])
async def test_a_streams_first_message_is_limited_in_time_and_size(
    instant: Running, monkeypatch: pytest.MonkeyPatch, rpc: str
) -> None:
    open_stream = instant.channel.stream_stream(f"/tallymq.v1.Messaging/{rpc}")
    long_winded = open_stream()
    await long_winded.write(field(15, bytes(fields.WAITING_REQUEST_BYTES_MAX)))
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await long_winded.read()
    assert error_info(caught.value).reason == "MALFORMED_REQUEST"
    monkeypatch.setattr(calls, "FIRST_MESSAGE_S", 0.01)
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await open_stream().read()
    assert error_info(caught.value).reason == "STREAM_OUT_OF_ORDER"


@pytest.mark.parametrize("raw", [field(3, b"") * 100_000, field(1, b"\x10\x01" * 100_000), b"\xff" * (8 << 20)])
def test_a_request_of_millions_of_parts_is_refused_before_it_is_parsed(raw: bytes) -> None:
    """Parsing them would hold up the node for a second, and unterminated varint for minutes."""
    with pytest.raises(Refused, match="MALFORMED_REQUEST") as caught:
        fields.decode(frames_pb2.PublishRequest, raw, fields.singles_of_frame, fields.RECEIVE_BYTES_MAX)
    assert caught.value.detail in (f"more than {fields.ITEMS_MAX} items", "unterminated varint")


@pytest.mark.long
def test_the_headers_of_a_frame_are_limited() -> None:
    """Each header is validated separately, which blocks the event loop."""
    record = M.Record(headers=[M.Header(name="n", value=b"") for _ in range(HEADERS_MAX)])
    most = FRAME_HEADERS_MAX // HEADERS_MAX

    def frame(*counts: int) -> list[EncodedBatch]:
        made = [batch("transfers", [record] * count) for count in counts]
        return batches_of([frames_pb2.Batch.FromString(each.SerializeToString()) for each in made])

    check_frame(frame(most // 2, most // 2), validate_records=True)
    with pytest.raises(Refused, match="TOO_MANY_HEADERS"):
        check_frame(frame(most // 2, most // 2 + 1), validate_records=True)


def test_a_large_batch_of_other_lengths_is_refused_before_it_is_parsed() -> None:
    made = frames_pb2.Batch(header=M.BatchHeader(topic="transfers", record_lengths=[1]), records=field(1, b"") * 50_000)
    with pytest.raises(Refused, match="WRONG_RECORD_LENGTHS"):
        check_frame(batches_of([made]), validate_records=True)


@pytest.mark.parametrize(("part", "reason"), [(b"\x22\x00", "TOO_MANY_HEADERS"), (b"\x1a\x00", "ILLEGAL_SEARCH_KEYS")])
def test_a_record_of_millions_of_parts_is_refused_before_they_are_looked_at(
    monkeypatch: pytest.MonkeyPatch, part: bytes, reason: str
) -> None:
    looked_at: list[object] = []
    monkeypatch.setattr(batches, "check_record", looked_at.append)
    record = part * 1_000_000
    header = M.BatchHeader(topic="transfers", record_lengths=[len(record)])
    with pytest.raises(Refused, match=reason):
        check_frame(batches_of([frames_pb2.Batch(header=header, records=field(1, record))]), validate_records=True)
    assert looked_at == []


async def test_a_burst_of_large_frames_is_spread_over_loop_iterations() -> None:
    """The node must send heartbeats in between, or its peers would take it for dead."""
    loop, pace = asyncio.get_running_loop(), Pace()
    turn = 0
    taken_in: list[int] = []

    def count() -> None:
        nonlocal turn
        turn += 1
        loop.call_soon(count)

    async def take() -> None:
        await pace.wait(ITERATION_BYTES_MAX // 2)
        taken_in.append(turn)

    loop.call_soon(count)
    await asyncio.gather(*(take() for _ in range(20)))
    assert max(taken_in.count(each) for each in taken_in) == 2


async def test_a_large_frame_is_not_passed_by_small_ones_that_came_later() -> None:
    pace = Pace()
    came: list[str] = []

    async def take(name: str, size: int) -> None:
        await pace.wait(size)
        came.append(name)

    sizes = {"first": 1, "large": ITERATION_BYTES_MAX, "small": 1, "smaller": 1}
    await asyncio.gather(*(take(name, size) for name, size in sizes.items()))
    assert came == list(sizes)


async def test_a_producer_that_reads_nothing_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise checks, with their records, would pile up for it."""
    monkeypatch.setattr(sessions, "STALLED_S", 0.01)
    session = session_of()
    session.ask(sessions.OpenCheck(0, 1, 0, 7, 1, 1), CHECK)
    with pytest.raises(Refused, match="OVERLOADED"):
        await session.send_checks(Deaf([]).write)
