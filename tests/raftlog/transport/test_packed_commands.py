"""Entries of format 2, whose commands are packed."""

import pytest
from msgspec.structs import replace

from tallymq.proto import replicated_pb2
from tallymq.raftlog.transport.codec import LENGTH, DecodeError, decode_entry, encode_entry
from tallymq.raftlog.transport.packed_commands import KINDS
from tallymq.txn.model import commands as c
from tallymq.txn.model.types import PACKED_ENTRIES_VERSION, Batch, Identity

BATCH = Batch("t", 1, 2, 2, 0, 3, 7, (-1, 9), (2**64 - 1, 0), b"\x01")
PUBLISH = c.Publish(Identity(2**64 - 1, 2**32 - 1, 3), "g", "p", (BATCH, replace(BATCH, length=5)))
DECISION = c.Decision(1, 2, 3, 4, 1 << 63, 6)
DECIDE = c.Decide("g", "p", "call", (DECISION,))
COMMANDS = [
    PUBLISH,
    c.Prepare(Identity(1, 3, 3), "g", "p", (BATCH,), 6_000),
    DECIDE,
    c.Lease("g", "t", 1, 2, 3, 4, 5, True, 6, False, 7, True, False),
    c.Acknowledge("g", (c.LeasedRange("t", 1, 2, 3, 4),)),
    c.Expire(9),
]
RECORDED = bytes.fromhex(
    "070000000802101518e807af00000096950193cfffffffffffffffffceffffffff03a167a170929aa17401020200030792ff0992cfffff"
    "ffffffffffff00c401019aa17401020200050792ff0992cfffffffffffffffff00c40101960293010303a167a170919aa1740102020003"
    "0792ff0992cfffffffffffffffff00c40101cd17709503a167a170a463616c6c919601020304cf8000000000000000069e05a167a17401"
    "02030405c306c207c3c29306a1679195a174010203049209096162636162636465616263"
)


def encoded(*commands, may_pack=True):
    parts = [(each, [b"abcde"[: batch.length] for batch in getattr(each, "batches", ())]) for each in commands]
    return b"".join(encode_entry(1_000, parts, may_pack=may_pack))


def header_of(payload):
    return replicated_pb2.Entry.FromString(payload[LENGTH.size : LENGTH.size + LENGTH.unpack_from(payload)[0]])


def test_a_recorded_entry_keeps_its_meaning():
    entry = decode_entry(7, RECORDED)
    assert entry.stamped_ms == 1_000
    batches = [batch for command in entry.commands[:2] for batch in command.batches]
    assert [RECORDED[batch.start : batch.start + batch.length] for batch in batches] == [b"abc", b"abcde", b"abc"]
    unplaced = [replace(each, batches=tuple(replace(b, start=0) for b in each.batches)) for each in entry.commands[:2]]
    assert [*unplaced, *entry.commands[2:]] == COMMANDS


def test_every_packed_kind_is_encoded_as_recorded():
    assert {type(command) for command in COMMANDS} == KINDS
    assert encoded(*COMMANDS) == RECORDED


def test_the_header_stops_an_older_node():
    header = header_of(encoded(c.Expire(1)))
    assert (header.format_version, header.machine_version) == (2, PACKED_ENTRIES_VERSION)


@pytest.mark.parametrize("other", [c.Barrier(), replace(DECIDE, decisions=(replace(DECISION, commit=1 << 64),))])
def test_an_entry_with_a_command_that_cannot_be_packed_has_format_1(other):
    assert encoded(PUBLISH, other) == encoded(PUBLISH, other, may_pack=False)


@pytest.mark.parametrize(
    "command",
    [
        replace(PUBLISH, identity=Identity(1, 2**32, 3)),
        replace(PUBLISH, identity=Identity(-1, 2, 3)),
        replace(PUBLISH, identity=Identity(1, 2, 2**63)),
        replace(PUBLISH, batches=(replace(BATCH, key_hashes=(-1,)),)),
        replace(PUBLISH, producer_group=b"\xff"),
        replace(DECIDE, decisions=(replace(DECISION, commit=-1),)),
        c.Expire("9"),
    ],
)
def test_a_value_that_format_1_refuses_is_refused(command):
    with pytest.raises((ValueError, TypeError, OverflowError)):
        encoded(command)


def test_bodies_that_are_not_the_commands_own_are_refused():
    with pytest.raises(ValueError, match="bodies"):
        encode_entry(1, [(PUBLISH, [b"abcde", b"abc"])], may_pack=True)


def test_an_entry_that_is_cut_short_is_refused():
    for size in range(len(RECORDED)):
        with pytest.raises(DecodeError):
            decode_entry(7, RECORDED[:size])
