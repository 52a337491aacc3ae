"""A short run of every fuzz target: decoders must reject invalid input with their documented errors.

`make fuzz EXECUTIONS=n` does the long runs. Inputs that they found are kept here as regression cases.
"""

import random
import resource
import struct
from collections.abc import Callable

import pytest

from tests.fuzz.targets import TARGETS

MUTATIONS = 150
GROWTH_KIB_MAX = 256 * 1024
FOUND: dict[str, list[bytes]] = {
    # A well-formed hard state record whose vote is not valid UTF-8, in the target's input format.
    "log-records": [b"\x05\x00\x01\x00\x06no\xe4e-1"],
    # An unknown field that is nested too deeply for msgspec.
    "claim-token": [b"\x81\xa1x" + b"\x91" * 100_000],
    # A checkpoint in segment 2**32 - 1. Listing the missing segments used all memory.
    "store": [b"\0" + struct.pack("<IQQQIQQI", 1, 2**32 - 1, 0, 1, 0, 0, 0, 0)],
}
"""By target: inputs that once failed."""


def flip(data: bytearray, chooser: random.Random) -> None:
    if data:
        data[chooser.randrange(len(data))] ^= 1 << chooser.randrange(8)


def cut(data: bytearray, chooser: random.Random) -> None:
    del data[chooser.randint(0, len(data)) :]


def insert(data: bytearray, chooser: random.Random) -> None:
    at = chooser.randint(0, len(data))
    data[at:at] = chooser.choice((b"\x00", b"\xff\xff\xff\xff", b"\x80" * 10, bytes(data[:16]), chooser.randbytes(8)))


def overwrite(data: bytearray, chooser: random.Random) -> None:
    at = chooser.randint(0, len(data))
    data[at : at + 4] = chooser.choice((b"\xff\xff\xff\x7f", b"\x00\x00\x00\x00", chooser.randbytes(4)))


WAYS: tuple[Callable[[bytearray, random.Random], None], ...] = (flip, cut, insert, overwrite)


@pytest.mark.long
@pytest.mark.parametrize("name", TARGETS)
def test_each_input_is_decoded_or_rejected_with_a_documented_error(name: str) -> None:
    target = TARGETS[name]
    chooser = random.Random(name)
    seeds = [b"", *target.seeds()]
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    for seed in [*seeds, *FOUND.get(name, [])]:
        target.run(seed)
    for _ in range(MUTATIONS):
        data = bytearray(chooser.choice(seeds))
        for _ in range(chooser.randint(1, 4)):
            chooser.choice(WAYS)(data, chooser)
        target.run(bytes(data))
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before < GROWTH_KIB_MAX
