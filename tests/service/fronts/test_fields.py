"""The search for duplicate fields stops at the largest number of fields that a valid request can have."""

import tracemalloc

import grpc
import pytest

from tallymq.proto import frames_pb2, messaging_pb2
from tallymq.proto.broker_logic.batches import BATCHES_MAX
from tallymq.proto.broker_logic.validation import DECISIONS_MAX, RECORDS_MAX
from tallymq.service.fronts.grpc import fields
from tallymq.service.fronts.grpc.fields import RECEIVE_BYTES_MAX, REQUEST_BYTES_MAX, WAITING_REQUEST_BYTES_MAX
from tests.service.bad_requests import field
from tests.support.service.running import Running, error_info

M = messaging_pb2
UNKNOWN = b"\x78\x01"
"""Field 15, which no request defines, in two bytes."""


async def test_a_request_of_millions_of_fields_is_refused_before_all_are_looked_at(
    instant: Running, monkeypatch: pytest.MonkeyPatch
) -> None:
    looked_at = 0
    varint = fields._varint

    def counted(raw: bytes, position: int) -> tuple[int, int]:
        nonlocal looked_at
        looked_at += 1
        return varint(raw, position)

    monkeypatch.setattr(fields, "_varint", counted)
    twice = 2 * field(1, b"a")
    raw = UNKNOWN * ((RECEIVE_BYTES_MAX - len(twice)) // len(UNKNOWN)) + twice
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await instant.raw("Publish", raw)
    assert error_info(caught.value).reason == "MALFORMED_REQUEST"
    # A tag and a value each.
    assert looked_at <= 2 * fields.FIELDS_MAX + 2


@pytest.mark.parametrize(("rpc", "bytes_max"), [("Commit", REQUEST_BYTES_MAX), ("Fetch", WAITING_REQUEST_BYTES_MAX)])
async def test_a_request_without_records_is_small(instant: Running, rpc: str, bytes_max: int) -> None:
    """Its contents would stay in memory for as long as the call waits."""
    for size, reason in ((bytes_max - 100, "MISSING_FIELD"), (bytes_max, "MALFORMED_REQUEST")):
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await instant.raw(rpc, field(15, b"x" * size))
        assert error_info(caught.value).reason == reason


def test_fields_are_counted_through_all_messages_of_a_request() -> None:
    handles = field(2, UNKNOWN * 1_000) * (fields.FIELDS_MAX // 1_000 + 1)
    with pytest.raises(fields.Refused, match="MALFORMED_REQUEST"):
        fields.decode(M.CommitRequest, handles + 2 * field(1, b"a"))


def test_a_frame_of_more_batches_than_allowed_is_not_looked_through() -> None:
    raw = field(3, b"") * (fields.PRECOUNT_BYTES // 2)
    tracemalloc.start()
    try:
        fields.decode(frames_pb2.PublishRequest, raw, fields.singles_of_frame)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1 << 20


def test_the_greatest_requests_there_are_pass_however_they_are_written() -> None:
    """They use unpacked lists, and have a newer client's field in every message."""
    each = RECORDS_MAX // BATCHES_MAX
    header = field(1, b"t") + b"\x10\x01\x18\x04" + b"\x20\x03" * each + b"\x28\x00" * each + UNKNOWN
    batch = field(1, header) + field(2, b"") + UNKNOWN
    frame = fields.decode(frames_pb2.PublishRequest, field(3, batch) * BATCHES_MAX + UNKNOWN, fields.singles_of_frame)
    assert sum(len(made.header.delivery_times_ms) for made in frame.batches) == RECORDS_MAX
    # An overlong varint for the index forces a scan of every field.
    decision = b"\x08\x01\x10\x81\x00\x18\x01\x21" + bytes(8) + b"\x28\x01" + field(6, b"a") + field(7, b"b") + UNKNOWN
    decide = fields.decode(M.DecideRequest, field(1, b"g") + field(2, decision) * DECISIONS_MAX)
    assert len(decide.decisions) == DECISIONS_MAX
