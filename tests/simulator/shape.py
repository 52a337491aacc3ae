"""What a run is made of: its sizes and settings, and the faults that happen in it. All drawn from the seed, first."""

from dataclasses import dataclass, replace
from random import Random

import msgspec

from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.raft.consensus import ConsensusSettings

SECOND_US = 1_000_000
HEARTBEAT_MS = (150, 300, 500)
THINK_US = (600_000, 1_500_000, 3_000_000)
"""How long the clients of a run pause between two steps, on average."""

CONSENSUS = ConsensusSettings(heartbeat_ms=150, election_ms_min=600, election_ms_max=1200)


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """Sizes and settings of one run."""

    nodes: int = 3
    """Founding members."""
    spares: int = 0
    """Machines that run and are no members yet."""
    is_tended: bool = False
    """Whether somebody changes the members as they are wanted, and replaces machines that are lost."""
    shards: int = 2
    copies: int = VOTERS_MAX
    """How many nodes have each shard but the first, which all members have."""
    chaos_us: int = 60 * SECOND_US
    is_fifo: bool = False
    is_encoded: bool = False
    """Whether every message goes through the codec, as it does on a wire."""
    delay_us: tuple[int, int] = (200, 3_000)
    sync_us: tuple[int, int] = (200, 8_000)
    flush_us: tuple[int, int] = (2 * SECOND_US, 10 * SECOND_US)
    segment_bytes: int = 64 << 10
    consensus: ConsensusSettings = CONSENSUS
    producers: int = 6
    consumers: int = 3
    think_us: int = 1_500_000
    topics: int = 2
    gives_up: bool = False
    """Whether what the clerks fetch becomes dead letters, which are deleted now and then."""
    is_contended: bool = False
    """Whether leaders spare the followers that a majority does without."""
    lies: bool = False
    """A negative control: syncs do nothing."""

    @property
    def is_light(self) -> bool:
        """Whether it has three founders and two shards, and neither the quickest clients nor heartbeats.

        Such a run has as many faults as others, for less of the processor's time.
        """
        is_unhurried = self.think_us > min(THINK_US) and self.consensus.heartbeat_ms > min(HEARTBEAT_MS)
        return (self.nodes, self.shards) == (3, 2) and is_unhurried


class Fault(msgspec.Struct, frozen=True):
    """Something goes wrong at `at_us` for `for_us`, to `nodes`; `size` and `seed` mean what the kind makes of them."""

    at_us: int
    kind: str
    nodes: tuple[str, ...]
    for_us: int = 0
    size: int = 0
    seed: int = 0

    def line(self) -> str:
        """Return it for a reader."""
        lasting = f" for {self.for_us / SECOND_US:.3f} s" if self.for_us else ""
        return f"{self.at_us / SECOND_US:9.3f} s  {self.kind} {' '.join(self.nodes)}{lasting} (size {self.size})"


KINDS: dict[str, int] = {
    "kill": 4,
    "kill at point": 10,
    "power cut": 4,
    "power cut at point": 10,
    "power cut of all": 2,
    "vote, then a second candidate": 4,
    "pause": 4,
    "clock rate": 3,
    "wall clock": 3,
    "isolate": 4,
    "one way": 4,
    "half": 3,
    "bridge": 2,
    "ring": 2,
    "disconnect": 4,
    "loss": 4,
    "duplicates": 3,
    "slow network": 3,
    "failed sync": 2,
    "slow sync": 4,
    "full disk": 2,
    "stalled store": 2,
    "bit flip": 1,
    "misdirected write": 1,
    "truncated file": 1,
    "lost disk": 1,
    "term ends": 3,
    "transfer": 4,
}
"""Kinds of faults and how often each is drawn, of those that a run has."""


DECAY = "decay"
"""Bytes above what the store had flushed, and below what is stated to be synced, are not what was written any more."""

TENDED: dict[str, int] = {"members": 6, "lost disk": 2}
"""Kinds that a run has besides if its members are tended."""

SPREAD: dict[str, int] = {"members": 24, "lost disk": 2}
"""The same where shards are on some of the nodes: each change moves copies between those that stay."""


def names_of(count: int) -> list[str]:
    """Return the nodes' names."""
    return [chr(ord("a") + number) for number in range(count)]


def draw_shape(seed: int) -> Shape:
    """Return the shape of a run."""
    chance = Random(f"shape {seed}")
    heartbeat_ms = chance.choice(HEARTBEAT_MS)
    election_ms_min = heartbeat_ms * chance.choice((2, 3, 4))
    settings = ConsensusSettings(
        heartbeat_ms=heartbeat_ms,
        election_ms_min=election_ms_min,
        election_ms_max=election_ms_min * chance.choice((15, 20, 30)) // 10,
        append_bytes_max=chance.choice((1, 2_000, 1 << 20)),
        in_flight_bytes_max=chance.choice((2_000, 8 << 20)),
        apply_entries_max=(at_once := chance.choice((1, 8, 256))),
        # Few entries come about here, so few are a backlog.
        backlog_entries_max=min(4 * at_once, 64),
    )
    shape = Shape(
        nodes=chance.choice((3, 3, 3, 5)),
        shards=chance.choice((2, 2, 3)),
        chaos_us=chance.choice((30, 60, 60, 120)) * SECOND_US,
        is_fifo=chance.random() < 0.4,
        is_encoded=chance.random() < 0.2,
        delay_us=chance.choice(((100, 1_000), (200, 5_000), (1_000, 40_000))),
        sync_us=chance.choice(((100, 2_000), (500, 10_000), (1_000, 60_000))),
        flush_us=chance.choice(((SECOND_US, 3 * SECOND_US), (5 * SECOND_US, 20 * SECOND_US))),
        segment_bytes=chance.choice((16 << 10, 64 << 10, 256 << 10)),
        consensus=settings,
        think_us=chance.choice(THINK_US),
        spares=chance.choice((0, 1, 2)),
        is_tended=chance.random() < 0.6,
    )
    # Of a stream of its own, too.
    gives_up = Random(f"dead letters {seed}").random() < 0.25
    return _draw_listeners(seed, _draw_copies(seed, _draw_crowded(seed, replace(shape, gives_up=gives_up))))


def _draw_crowded(seed: int, shape: Shape) -> Shape:
    """Let one run in three spare followers, and for long: few entries come about here. Of a stream of its own."""
    chance = Random(f"crowded {seed}")
    if chance.random() >= 1 / 3:
        return shape
    heartbeat_ms = shape.consensus.heartbeat_ms
    settings = replace(
        shape.consensus, commit_update_late_ms=heartbeat_ms, defer_ms=chance.choice((2, 10, heartbeat_ms))
    )
    return replace(shape, consensus=settings, is_contended=True)


def _draw_copies(seed: int, shape: Shape) -> Shape:
    """Let one run in three have its shards on some of the nodes: of a stream of its own, so that other runs stay.

    Three copies at least, as the settings have it: with fewer a copy too many never goes.
    """
    chance = Random(f"copies {seed}")
    if chance.random() >= 1 / 3:
        return shape
    return replace(
        shape,
        nodes=chance.choice((4, 5)),
        spares=chance.choice((0, 1)),
        shards=chance.choice((3, 4)),
        copies=chance.choice((3, 3, 3, 4)),
        is_tended=chance.random() < 0.9,
    )


def _draw_listeners(seed: int, shape: Shape) -> Shape:
    """Let one in three of those have more founders than vote on the metadata: the others have it without a vote."""
    chance = Random(f"listeners {seed}")
    if shape.copies == VOTERS_MAX or chance.random() >= 1 / 3:
        return shape
    return replace(shape, nodes=chance.choice((6, 7, 8)))


def draw_faults(seed: int, shape: Shape) -> list[Fault]:
    """Return the faults of a run: of some of the kinds, as often as the run draws."""
    chance = Random(f"faults {seed}")
    enabled = {kind: weight for kind, weight in KINDS.items() if chance.random() < 0.5} or dict(KINDS)
    if shape.is_tended:
        enabled |= TENDED if shape.copies == VOTERS_MAX else SPREAD
    every_us = chance.choice((1, 2, 4, 8)) * SECOND_US
    names = names_of(shape.nodes + shape.spares)
    faults: list[Fault] = []
    at_us = chance.randrange(every_us) + SECOND_US
    while at_us < shape.chaos_us:
        kind = chance.choices(list(enabled), list(enabled.values()))[0]
        order = tuple(chance.sample(names, len(names)))
        for_us = int(chance.choice((0.05, 0.5, 1.5, 4.0)) * SECOND_US * (0.5 + chance.random()))
        faults.append(Fault(at_us, kind, order, for_us, chance.randrange(1, 60), chance.getrandbits(32)))
        at_us += chance.randrange(1, 2 * every_us)
    return sorted([*faults, *_draw_decay(seed, shape, names)], key=lambda fault: fault.at_us)


def _draw_decay(seed: int, shape: Shape, names: list[str]) -> list[Fault]:
    """Return, for one run in two, when bytes of a log decay: of a stream of its own, so that other runs stay."""
    chance = Random(f"decay {seed}")
    if chance.random() < 0.5:
        return []
    every_us = chance.choice((3, 8, 20)) * SECOND_US
    faults: list[Fault] = []
    at_us = chance.randrange(2 * SECOND_US, 2 * SECOND_US + every_us)
    while at_us < shape.chaos_us:
        order = tuple(chance.sample(names, len(names)))
        for_us = chance.randrange(SECOND_US // 20, 2 * SECOND_US)
        faults.append(Fault(at_us, DECAY, order, for_us, chance.randrange(60), chance.getrandbits(32)))
        at_us += chance.randrange(SECOND_US // 2, 2 * every_us)
    return faults
