"""The framing of the light transport."""

import tracemalloc
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tallymq.proto import light

MESSAGES = st.lists(
    st.tuples(st.just(light.DATA), st.binary(max_size=300))
    | st.tuples(st.just(light.END), st.binary(max_size=20))
    | st.just((light.HEARTBEAT, b"")),
    max_size=8,
)
CUTS = st.lists(st.integers(0, 600), max_size=12)


def decoded(data, cuts):
    """Return the messages in bytes that arrive in pieces, and then the error's type or what is left over."""
    decoder, found = light.Decoder(), []
    for start, end in pairwise([0, *sorted(cuts), None]):
        decoder.buffer += data[start:end]
        try:
            found += iter(decoder.take, None)
        except light.FramingError as error:
            return found, type(error)
    return found, bytes(decoder.buffer)


@pytest.mark.long
@given(MESSAGES, CUTS)
def test_messages_arrive_whole_and_in_order_however_the_bytes_are_cut(messages, cuts):
    assert decoded(b"".join(light.encode(*each) for each in messages), cuts) == (messages, b"")


@pytest.mark.long
@given(MESSAGES, st.binary(max_size=40), CUTS)
def test_garbage_spoils_no_earlier_message_and_is_judged_alike_however_it_is_cut(messages, garbage, cuts):
    data = b"".join(light.encode(*each) for each in messages) + garbage
    found, rest = decoded(data, cuts)
    assert found[: len(messages)] == messages
    assert (found, rest) == decoded(data, [])


def test_a_message_is_its_kind_its_length_and_its_payload():
    assert light.encode(light.END, b"ab") == b"\x01\x00\x00\x02ab"


@pytest.mark.parametrize(
    ("head", "outcome"),
    [
        ("00800000", bytes.fromhex("00800000")),
        ("00800001", light.TooLargeError),
        ("01001001", light.FramingError),
        ("02000001", light.FramingError),
        ("03000000", light.FramingError),
        ("ffffffff", light.FramingError),
    ],
)
def test_a_head_is_judged_at_once_and_allocates_nothing(head, outcome):
    tracemalloc.start()
    try:
        found = decoded(bytes.fromhex(head), [])
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert found == ([], outcome)
    assert peak_bytes < light.DATA_BYTES_MAX // 8


def test_a_payload_beyond_the_limit_is_not_encoded():
    with pytest.raises(light.TooLargeError):
        light.encode(light.DATA, bytes(light.DATA_BYTES_MAX + 1))
