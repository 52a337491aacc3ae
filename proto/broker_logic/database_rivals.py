"""Decides which of the databases that one group's consumers of a topic use may have the messages.

The database that came first keeps them. Its `rank_ms` says since when, and its consumers carry that along when their
connections move, and from one leader to the next. A later database waits:

- while the first has consumers, if it cannot be the first one's successor after a failover or a restart;
- until the first has had no consumers for `KEPT_MS`, once the two were seen to run side by side.

A database's arrival begins a *round*, in which all consumers are asked to identify their databases again. Two that are
both confirmed in one round run side by side. A server that has failed over confirms nothing, so nobody waits for it.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass, field
from enum import Enum, auto

from msgspec import Struct

DATABASES_MAX = 32
"""For one group and topic. Further databases with consumers are ignored."""
RETURN_MS = 5_000
"""How long a consumer counts as live after a reply, until its next call."""
KEPT_MS = 300_000
"""How long a database without consumers keeps its rank, so that a restart does not hand its messages to a copy."""
HEARTBEAT_GAP_MS_MAX = 300_000
"""How many of a server's heartbeats its successor may lack. Transaction checks allow the same."""

_HASH_DIGITS = 16
_SCHEMA = re.compile(r'\.("([^"]|"")*"|[^."]*)$')


class Database(Struct, frozen=True):
    """Where a consumer finds its inbox. `id` is the hash of the name, followed by the hash of the server."""

    dialect: str
    name: str
    id: str

    def __str__(self) -> str:
        return f"{self.name} ({self.id})"


class Heartbeats(Struct, frozen=True):
    """A row that a database keeps of a server that has been its primary."""

    row: str
    first_time_ms: int
    last_time_ms: int


class _Relation(Enum):
    SAME = auto()
    SCHEMAS = auto()
    """Two schemas in one place: tenants, or an original and its copy."""
    NAMESAKES = auto()
    """One name on two servers: a failover, or an original and its copy."""
    DIFFERENT = auto()


def _relation_by_id(one: Database, other: Database, *, had_same_server: bool) -> _Relation:
    if one.dialect != other.dialect:
        return _Relation.DIFFERENT
    has_same_name = one.id[:_HASH_DIGITS] == other.id[:_HASH_DIGITS]
    # After a restart or a failover, one tenant's consumers may still name the old server.
    has_same_server = one.id[_HASH_DIGITS:] == other.id[_HASH_DIGITS:] or (had_same_server and not has_same_name)
    # The server of an SQLite file is its inode. Containers may mount one file at different paths.
    if one.id == other.id or (one.dialect == "sqlite" and has_same_server):
        return _Relation.SAME
    if one.dialect == "postgresql":
        if _SCHEMA.sub("", one.name) != _SCHEMA.sub("", other.name):
            return _Relation.DIFFERENT
        return _Relation.SCHEMAS if has_same_server else _Relation.NAMESAKES
    if has_same_server:
        # In MySQL, a schema is a database.
        return _Relation.SCHEMAS
    return _Relation.NAMESAKES if has_same_name else _Relation.DIFFERENT


@dataclass(eq=False)
class Stay:
    """The consumers on one database."""

    database: Database
    rank_ms: float = math.inf
    """Since when they may receive. Infinite while they wait."""
    calls: int = 0
    live_until_ms: int = 0
    """When they stop counting as live, unless a call is open."""
    heartbeats: tuple[Heartbeats, ...] = ()
    """Set by `Rivals.note_heartbeats`."""
    has_answered: bool = False
    """Whether one of them has heard of this round, and called again."""
    is_confirmed: bool = False
    """Whether one of them has found the database to be a primary in this round."""
    ran_beside: set[Stay] = field(default_factory=set)
    waits_for: Stay | None = None
    relations: dict[Stay, _Relation] = field(default_factory=dict)
    """A cache, because each call judges every pair of a group's databases, and tenants' schemas may be many."""

    def is_live(self, now_ms: int) -> bool:
        """Return whether the database has consumers."""
        return self.calls > 0 or now_ms < self.live_until_ms


class Rivals:
    """The databases of one group on one topic. Change their `Stay`, and then call `judge`."""

    def __init__(self) -> None:
        self.stays: dict[Database, Stay] = {}
        self.round = 0
        self._last_rank_ms = 0

    def arrive(self, database: Database, now_ms: int) -> Stay:
        """Return a calling consumer's stay. If the database had no consumers, begin a round."""
        self._forget(now_ms)
        stay = self.stays.get(database) or Stay(database)
        if not stay.is_live(now_ms) and (database in self.stays or len(self.stays) < DATABASES_MAX):
            self.stays[database] = stay
            self.round += 1
            for each in self.stays.values():
                each.has_answered = False
                each.is_confirmed = False
        return stay

    def recall(self, database: Database, rank_ms: int, now_ms: int) -> None:
        """Remember a database that an earlier leader knew, as if its last consumer had just left."""
        if database not in self.stays and len(self.stays) < DATABASES_MAX:
            self.stays[database] = Stay(database, rank_ms, live_until_ms=now_ms)

    def note_heartbeats(self, stay: Stay, heartbeats: tuple[Heartbeats, ...]) -> None:
        """Replace a database's heartbeats."""
        # A relation depends on which rows there are, but not on their times.
        if {each.row for each in heartbeats} != {each.row for each in stay.heartbeats}:
            self._forget_relations(stay)
        stay.heartbeats = heartbeats

    def judge(self, now_ms: int) -> None:
        """Decide who waits."""
        self._forget(now_ms)
        seniors: list[Stay] = []
        for stay in sorted(self.stays.values(), key=lambda each: each.rank_ms):
            if stay.is_live(now_ms):
                unseen = [each for each in seniors if each not in stay.ran_beside]
                stay.ran_beside.update(each for each in unseen if _run_side_by_side(each, stay))
                stay.waits_for = next((each for each in seniors if _keeps_out(each, stay, now_ms)), None)
                if stay.waits_for is not None:
                    stay.rank_ms = math.inf
                elif stay.rank_ms == math.inf:
                    # Equal ranks say that one process has seen both databases, so each new rank must be unique.
                    self._last_rank_ms = max(now_ms, self._last_rank_ms + 1)
                    stay.rank_ms = self._last_rank_ms
            if stay.rank_ms < math.inf:
                seniors.append(stay)

    def live(self, now_ms: int) -> list[Stay]:
        """Return the databases that have consumers."""
        return [each for each in self.stays.values() if each.is_live(now_ms)]

    def problem(self, stay: Stay, name: str, now_ms: int) -> str:
        """Return what is wrong for the consumers on one database, or "". `name` names the group and the topic."""
        if stay.waits_for is not None:
            return (
                f"The consumers of {name} on database {stay.database} wait, because the group runs on another "
                f"database, {stay.waits_for.database}. A copy, such as staging, needs its own group. After a move, "
                f"they begin up to {KEPT_MS // 60_000} minutes after the last consumer on the old database stops."
            )
        for other in self.live(now_ms):
            if other.waits_for is None and (other in stay.ran_beside or stay in other.ran_beside):
                names = " and ".join(sorted([str(stay.database), str(other.database)]))
                return (
                    f"The consumers of {name} use two databases, {names}, and each gets only some of the messages. "
                    "None waits, because these may be tenants' schemas or servers of one database. A copy, such as "
                    "staging, needs its own group."
                )
        return ""

    def _forget(self, now_ms: int) -> None:
        departed = [each for each in self.stays.values() if not each.is_live(now_ms)]
        gone = [each for each in departed if each.live_until_ms + KEPT_MS <= now_ms]
        if departed and not gone and len(self.stays) >= DATABASES_MAX:
            # The first in rank is the one that a copy waits for.
            gone = [max(departed, key=lambda each: each.rank_ms)]
        for stay in gone:
            del self.stays[stay.database]
            self._forget_relations(stay)
        for stay in self.stays.values():
            stay.ran_beside.difference_update(gone)

    def _forget_relations(self, stay: Stay) -> None:
        stay.relations.clear()
        for each in self.stays.values():
            each.relations.pop(stay, None)


def _relation(one: Stay, other: Stay) -> _Relation:
    if (known := one.relations.get(other)) is None:
        known = one.relations[other] = _find_relation(one, other)
    return known


def _find_relation(one: Stay, other: Stay) -> _Relation:
    had_same_server = _was_on_server_of(one, other) or _was_on_server_of(other, one)
    relation = _relation_by_id(one.database, other.database, had_same_server=had_same_server)
    # A tenant's schema is made by migrations. A dump also carries the heartbeats of its original along.
    is_copy = _has_heartbeats_of(one, other) != _has_heartbeats_of(other, one)
    return _Relation.DIFFERENT if relation is _Relation.SCHEMAS and is_copy else relation


def _heartbeats_row(name_of: Database, server_of: Database) -> str:
    return f"server {name_of.id[:_HASH_DIGITS]} {server_of.id[_HASH_DIGITS:]}"


def _was_on_server_of(stay: Stay, other: Stay) -> bool:
    row = _heartbeats_row(stay.database, other.database)
    return any(each.row == row for each in stay.heartbeats)


def _has_heartbeats_of(stay: Stay, other: Stay) -> bool:
    return any(each.row.startswith(f"server {other.database.id[:_HASH_DIGITS]} ") for each in stay.heartbeats)


def _run_side_by_side(senior: Stay, junior: Stay) -> bool:
    relation = _relation(senior, junior)
    if relation is _Relation.DIFFERENT:
        # An outage of the first database must not weaken its claim.
        return senior.has_answered and junior.has_answered
    return relation is not _Relation.SAME and senior.is_confirmed and junior.is_confirmed


def _keeps_out(senior: Stay, junior: Stay, now_ms: int) -> bool:
    relation = _relation(senior, junior)
    if senior.rank_ms == junior.rank_ms or relation in (_Relation.SAME, _Relation.SCHEMAS):
        return False
    if senior in junior.ran_beside:
        return True
    return senior.is_live(now_ms) and (relation is _Relation.DIFFERENT or _lacks_heartbeats(senior, junior))


def _lacks_heartbeats(senior: Stay, junior: Stay) -> bool:
    """Return whether the junior database left the senior server's history too early to be its successor."""
    row = _heartbeats_row(senior.database, senior.database)
    original = next((each for each in senior.heartbeats if each.row == row), None)
    if original is None or not junior.heartbeats:
        # A consumer may lack the right to read them.
        return False
    copied_ms = next((each.last_time_ms for each in junior.heartbeats if each.row == row), original.first_time_ms)
    return original.last_time_ms - copied_ms > HEARTBEAT_GAP_MS_MAX
