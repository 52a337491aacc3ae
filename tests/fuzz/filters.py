"""The fuzz target for message filters."""

from contextlib import suppress

from tallymq.proto.broker_logic import sql
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.filters import Filter, filter_of, is_same, long_matcher_of, passes
from tallymq.proto.messaging_pb2 import Header, Record


def read_filter(data: bytes) -> None:
    """Compile and evaluate a filter. Zero bytes separate its condition, its tags and the value of the header `a`."""
    *texts, value = [*data.split(b"\0", 2), b"", b""][:3]
    where, tags = (text.decode(errors="replace") for text in texts)
    record = Record(tag="paid", keys=["k"], headers=[Header(name="a", value=value), Header(name="b", value=b"5")])
    with suppress(Refused):
        if matcher := long_matcher_of(Filter(tags, where)):
            matcher(record)
    try:
        stored = filter_of(tags, where) or Filter()
    except Refused:
        return
    # What a node has accepted must compile again in its stored form.
    assert is_same(stored, Filter(tags, where))
    if passes(record, stored.tags, stored.where) and stored.where:
        with suppress(Refused):
            assert not passes(record, "", f"NOT ({stored.where})")


def filter_seeds() -> list[bytes]:
    return [
        b"a BETWEEN -1.5e3 AND 7L OR NOT (b <> 5 AND c IS NOT NULL)\0paid || sent\0 1e2",
        b"a NOT IN ('x', 'it''s', 3) AND \"b\" STARTSWITH '5' AND TAGS CONTAINS 'ai'\0*\0y",
        b"a = TRUE OR a >= HEADER(b) OR a != HEADER(KEYS) OR a ENDSWITH 'e' OR FALSE\0\0true",
        b"NOT " * sql.DEPTH_MAX + b"a = 1",
        b"a IN (" + b"'a long list of texts', " * 90 + b"'x')",
    ]
