"""A run's sizes, settings and fault schedule, all drawn from the seed before the run starts."""

from dataclasses import dataclass, replace
from random import Random

import msgspec

from tallymq.raftlog.membership import VOTERS_MAX
from tallymq.raftlog.raft.consensus import ConsensusSettings

SECOND_US = 1_000_000
HEARTBEAT_MS = (150, 300, 500)
THINK_US = (600_000, 1_500_000, 3_000_000)
"""How long the clients of a run pause between two steps, on average."""

SILENCES = ("cut link", "one-way cut", "silent machine", "no peers")
"""The faults under which a run demands progress. See `silence.py`."""

CONSENSUS = ConsensusSettings(heartbeat_ms=150, election_ms_min=600, election_ms_max=1200)


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """Sizes and settings of one run."""

    nodes: int = 3
    """The number of bootstrap members."""
    spares: int = 0
    """The number of running machines that are not yet members."""
    is_tended: bool = False
    """Whether a steward changes the membership and replaces lost machines."""
    shards: int = 2
    copies: int = VOTERS_MAX
    """The replication factor of every shard except the metadata shard, which is on all members."""
    rebalances: bool = False
    """Whether placement adapts the previous one, as with a stored layout, instead of following the bootstrap rule."""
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
    filters: bool = False
    """Whether a further group has a filter that changes now and then."""
    think_us: int = 1_500_000
    topics: int = 2
    redrives: bool = False
    """Whether a further topic has a group whose dead letters are redriven."""
    compacts: bool = False
    """With `redrives`: whether that topic is trimmed, its dead letters are compacted, and shards count their usage."""
    gives_up: bool = False
    """Whether the clerks dead-letter the messages they fetch, and sometimes delete the dead letters."""
    grows: bool = False
    """Whether further clients use two topics while queues are added to them."""
    resets: bool = False
    """Whether an operator resets one of the groups now and then."""
    is_contended: bool = False
    """Whether nodes are CPU-contended, so that leaders defer followers that the quorum does not need."""
    merges_heartbeats: bool = False
    """Whether idle shards share heartbeat frames. Node d, if any, stands for an older version without them."""
    silence: str = ""
    """One of `SILENCES` that begins at the end of the run and is never healed, or "" for none."""
    lies: bool = False
    """A negative control: syncs do nothing."""

    @property
    def is_light(self) -> bool:
        """Whether the run has three bootstrap members, two shards, and neither the fastest clients nor heartbeats.

        Such a run has as many faults as the others but takes less CPU time.
        """
        is_unhurried = self.think_us > min(THINK_US) and self.consensus.heartbeat_ms > min(HEARTBEAT_MS)
        return (self.nodes, self.shards) == (3, 2) and is_unhurried


class Fault(msgspec.Struct, frozen=True):
    """A fault on `nodes` that starts at `at_us` and lasts `for_us`. `size` and `seed` depend on the kind."""

    at_us: int
    kind: str
    nodes: tuple[str, ...]
    for_us: int = 0
    size: int = 0
    seed: int = 0

    def line(self) -> str:
        """Format the fault as one line."""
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
"""The kinds of faults and their weights. Each run enables a subset."""


DECAY = "decay"
"""Corruption of log bytes above the store's checkpoint and below the position recorded as synced."""

LOST_ENDS = ("cut log", "zeroed end", "lost segment", "lost high mark")
"""Damage to one file that leaves no evidence in the segments."""

TENDED: dict[str, int] = {"members": 6, "lost disk": 2}
"""Additional kinds for runs with a steward."""

SPREAD: dict[str, int] = {"members": 24, "lost disk": 2}
"""The same for runs with shards on only some nodes, where each change moves replicas between the remaining nodes."""


def names_of(count: int) -> list[str]:
    """Return the nodes' names."""
    return ["z" * (number // 26) + chr(ord("a") + number % 26) for number in range(count)]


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
        # Runs produce few entries, so a few must count as a backlog.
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
    # Use a separate random stream, so that the other draws are unaffected.
    shape = replace(shape, filters=Random(f"filters {seed}").random() < 0.2)
    shape = replace(shape, redrives=Random(f"redrive {seed}").random() < 0.2)
    shape = replace(shape, compacts=Random(f"compaction {seed}").random() < 0.5)
    gives_up = Random(f"dead letters {seed}").random() < 0.25
    shape = replace(shape, grows=Random(f"growth {seed}").random() < 0.2)
    shape = replace(shape, resets=Random(f"resets {seed}").random() < 0.25)
    shape = replace(shape, merges_heartbeats=Random(f"heartbeats {seed}").random() < 0.75)
    shape = replace(shape, silence=Random(f"silence {seed}").choice(SILENCES))
    return _draw_listeners(
        seed, _draw_replication_factor(seed, _draw_cpu_contention(seed, replace(shape, gives_up=gives_up)))
    )


def _draw_cpu_contention(seed: int, shape: Shape) -> Shape:
    """Make one run in three defer followers, using a separate random stream. Entries are rare, so delays are long."""
    chance = Random(f"CPU contention {seed}")
    if chance.random() >= 1 / 3:
        return shape
    heartbeat_ms = shape.consensus.heartbeat_ms
    settings = replace(
        shape.consensus,
        commit_update_late_ms=heartbeat_ms,
        commit_step_ms=heartbeat_ms,
        defer_ms=chance.choice((2, 10, heartbeat_ms)),
    )
    return replace(shape, consensus=settings, is_contended=True)


def _draw_replication_factor(seed: int, shape: Shape) -> Shape:
    """Make one run in three place shards on only some nodes, using a separate random stream.

    There are at least three replicas, as the settings require: with fewer, a surplus replica is never removed.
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
    """Give a third of those runs more bootstrap members than the metadata shard has voters; the rest are learners."""
    chance = Random(f"listeners {seed}")
    if shape.copies == VOTERS_MAX or chance.random() >= 1 / 3:
        return shape
    return replace(shape, nodes=chance.choice((6, 7, 8)))


def draw_faults(seed: int, shape: Shape) -> list[Fault]:
    """Draw a run's faults, from a random subset of the kinds and at a random rate."""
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
    faults += _draw_damage(Random(f"decay {seed}"), (DECAY,), shape, names)
    faults += _draw_damage(Random(f"lost end {seed}"), LOST_ENDS, shape, names)
    return sorted(faults, key=lambda fault: fault.at_us)


def _draw_damage(chance: Random, kinds: tuple[str, ...], shape: Shape, names: list[str]) -> list[Fault]:
    """Draw faults that damage the log for one run in two, from a separate random stream."""
    if chance.random() < 0.5:
        return []
    every_us = chance.choice((3, 8, 20)) * SECOND_US
    faults: list[Fault] = []
    at_us = chance.randrange(2 * SECOND_US, 2 * SECOND_US + every_us)
    while at_us < shape.chaos_us:
        order = tuple(chance.sample(names, len(names)))
        for_us = chance.randrange(SECOND_US // 20, 2 * SECOND_US)
        size, seed = chance.randrange(60), chance.getrandbits(32)
        faults.append(Fault(at_us, kinds[seed % len(kinds)], order, for_us, size, seed))
        at_us += chance.randrange(SECOND_US // 2, 2 * every_us)
    return faults
