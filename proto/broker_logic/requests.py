"""Request ids: their validation, and how long a topic remembers them."""

from collections.abc import Iterable

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import Frame, HalfFrame
from tallymq.proto.broker_logic.validation import check_items, check_range, check_text
from tallymq.proto.request_ids import FINGERPRINT_BYTES, REQUEST_ID_BYTES_MAX
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import Request

WINDOW_MS_DEFAULT = 3_600_000
WINDOW_MS_MIN, WINDOW_MS_MAX = 60_000, 7 * 86_400_000
RECORD_REQUESTS_MAX = 128
PART_SUFFIX_BYTES_MAX = 4
"""What the simple API appends to the request id of a call's further frames on one shard."""


def request_of(request_id: str, fingerprint: bytes) -> Request:
    """Validate a request. Its window is left to `with_window`. Raises Refused."""
    if not request_id.isprintable():
        raise Refused(Error.MALFORMED_REQUEST, "request_id has a character that is not printable")
    check_text(request_id, 1, REQUEST_ID_BYTES_MAX, "request_id")
    request = Request(request_id, fingerprint, 0)
    check_request(request)
    return request


def check_request(request: Request) -> None:
    """Reject a request that a shard must not store, whichever front or gateway made it."""
    check_text(request.id, 1, REQUEST_ID_BYTES_MAX + PART_SUFFIX_BYTES_MAX, "request_id")
    check_range(request.window_ms, 0, WINDOW_MS_MAX, "window_ms")
    if (size := len(request.fingerprint)) != FINGERPRINT_BYTES:
        raise Refused(Error.MALFORMED_REQUEST, f"fingerprint has {size} bytes, not {FINGERPRINT_BYTES}")


def check_record_requests(frame: Frame) -> None:
    """Reject a frame whose requests do not match its records."""
    check_items(len(frame.record_requests), 1, RECORD_REQUESTS_MAX, "record_requests")
    is_alone = frame.request is None and not (isinstance(frame, HalfFrame) and frame.is_cross_shard)
    if not is_alone or sum([len(each.record_lengths) for each in frame.batches]) != len(frame.record_requests):
        raise Refused(Error.MALFORMED_REQUEST, "record_requests need a plain frame, with a record for each")
    if len(frame.batches) > 1 and not isinstance(frame, HalfFrame):
        raise Refused(Error.MALFORMED_REQUEST, "a publish with record_requests has one batch")
    for request in frame.record_requests:
        check_request(request)


def window_ms(topic: TopicInfo) -> int:
    """Return how long a topic remembers a request id at least."""
    return topic.options.dedup_window_ms or WINDOW_MS_DEFAULT


def with_window(request: Request, topics: Iterable[TopicInfo]) -> Request:
    """Return the request with the longest of its own window and those of these topics."""
    return Request(request.id, request.fingerprint, max([request.window_ms, *map(window_ms, topics)]))
