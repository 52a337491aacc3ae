"""Tells consumers, on the metadata shard's leader, whether their group runs on their database (`database_rivals`).

Each consumer with an inbox keeps a `claim_group` call open. Its subscriptions and fetches would not do: a busy consumer
has none, and a waiting one must have none. Nothing is replicated. Each reply has a token for the next call, from which
a new leader learns who came first and who was waiting.
"""

from __future__ import annotations

import asyncio
import math
import secrets
import zlib
from collections import OrderedDict
from dataclasses import dataclass, field

import msgspec
from msgspec import Struct

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.handler_conflicts import CONFLICTS_MAX, printable
from tallymq.proto.broker_logic.validation import (
    NAME_BYTES_MAX,
    WAIT_MS_MAX,
    check_name,
    check_range,
    check_text,
)
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.consume.database_rivals import KEPT_MS, RETURN_MS, Database, Heartbeats, Rivals, Stay
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.simple.records import check_database
from tallymq.service.core.tasks import Tasks

GROUPS_MAX = 100_000
"""Pairs of a group and a topic. Beyond that, the one with the oldest call is forgotten."""
SERVERS_MAX = 8
DATABASE_NAME_BYTES_MAX = 1_024
DIALECTS = ("postgresql", "mysql", "sqlite")
UNSETTLED_WAIT_S = 2.0
"""The longest call of a consumer that waits, or that has not confirmed its database in this round."""


class Claim(Struct, frozen=True):
    """A consumer's call. The fields are those of `ClaimGroupRequest` in proto/broker.proto."""

    database: Database
    servers: tuple[Heartbeats, ...] = ()
    is_fresh: bool = False
    token: bytes = b""


class Verdict(Struct, frozen=True):
    """The fields are those of `ClaimGroupReply` in proto/broker.proto."""

    token: bytes
    must_wait: bool = False
    problem: str = ""
    identify_again: bool = False


class DatabaseConflict(Struct, frozen=True):
    """The fields are those of `DatabaseConflict` in proto/admin.proto."""

    group: str
    topic: str
    message: str


class _Token(Struct, frozen=True):
    """What a consumer was last told. It is not signed: who may call this may also take the group's messages."""

    epoch: int = 0
    round: int = 0
    problem_crc: int = 0
    rank_ms: int | None = None
    senior: Database | None = None
    """The database that the consumer waits for, once the two were seen to run side by side."""
    senior_rank_ms: int = 0


UNDECIDED = Verdict(msgspec.msgpack.encode(_Token()))
"""Lets a consumer begin while the leader cannot be asked."""


@dataclass
class _Group:
    name: str
    """The group and the topic, for people."""
    called_ms: int = 0
    epoch: int = field(default_factory=lambda: secrets.randbits(62) + 1)
    """Tells this record from that of an earlier leader."""
    rivals: Rivals = field(default_factory=Rivals)
    outcome: object = None
    """What the last `judge` has found."""
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    def judge(self, now_ms: int) -> None:
        """Decide who waits, and end the open calls if that is news."""
        self.rivals.judge(now_ms)
        problems = {self.rivals.problem(each, self.name, now_ms) for each in self.rivals.live(now_ms)}
        if (outcome := (self.rivals.round, problems - {""})) != self.outcome:
            self.outcome = outcome
            self.changed.set()
            self.changed = asyncio.Event()


class DatabaseClaims:
    """The databases of all groups. A database has consumers while a call for it is open, and just after a reply."""

    def __init__(self, cluster: Cluster, draining: Draining) -> None:
        self._cluster = cluster
        self._draining = draining
        self._groups = OrderedDict[tuple[str, str], _Group]()
        """By group and topic, in the order of their last calls."""

    async def claim(self, group: str, topic: str, claim: Claim, wait_ms: int) -> Verdict:
        """Return whether a consumer must wait, once that is news to it or after `wait_ms`. Raises Refused."""
        check_name(group, "consumer_group")
        check_name(topic, "topic")
        check_range(wait_ms, 0, WAIT_MS_MAX, "wait_ms")
        _check(claim)
        told = _decode(claim.token)
        self._draining.check()
        self._cluster.require_leader(self._cluster.metadata)
        found = self._group(group, topic)
        stay = self._join(found, claim, told)
        # A cancelled call means that the consumer has stopped, so its successor on another database need not wait.
        return_ms = 0
        try:
            found.judge(self._now_ms)
            has_timed_out = False
            if wait_ms and self._token(found, stay) == told:
                has_timed_out = await self._wait(found, stay, wait_ms / 1_000)
                self._cluster.require_leader(self._cluster.metadata)
                found.judge(self._now_ms)
            return_ms = RETURN_MS
            return Verdict(
                msgspec.msgpack.encode(self._token(found, stay)),
                must_wait=stay.waits_for is not None,
                problem=found.rivals.problem(stay, found.name, self._now_ms),
                identify_again=has_timed_out or self._must_confirm(found, stay),
            )
        finally:
            stay.calls -= 1
            stay.live_until_ms = self._now_ms + return_ms
            found.judge(self._now_ms)

    def _join(self, found: _Group, claim: Claim, told: _Token) -> Stay:
        rivals = found.rivals
        stay = rivals.arrive(_shortened(claim.database), self._now_ms)
        stay.calls += 1
        stay.heartbeats = claim.servers or stay.heartbeats
        if told.rank_ms is not None:
            stay.rank_ms = min(stay.rank_ms, told.rank_ms)
        if (told.epoch, told.round) == (found.epoch, rivals.round):
            stay.has_answered = True
            stay.is_confirmed |= claim.is_fresh
        if told.senior is not None and (senior := _shortened(told.senior)) != stay.database:
            if told.epoch != found.epoch:
                # The copy must go on waiting although production's calls have not reached this leader yet.
                rivals.recall(senior, told.senior_rank_ms, self._now_ms)
            if senior in rivals.stays:
                stay.ran_beside.add(rivals.stays[senior])
        return stay

    def _token(self, found: _Group, stay: Stay) -> _Token:
        senior = stay.waits_for if stay.waits_for in stay.ran_beside else None
        return _Token(
            found.epoch,
            found.rivals.round,
            zlib.crc32(found.rivals.problem(stay, found.name, self._now_ms).encode()),
            rank_ms=None if stay.rank_ms == math.inf else int(stay.rank_ms),
            senior=None if senior is None else senior.database,
            senior_rank_ms=0 if senior is None else int(senior.rank_ms),
        )

    def _must_confirm(self, found: _Group, stay: Stay) -> bool:
        return not stay.is_confirmed and len(found.rivals.live(self._now_ms)) > 1

    async def _wait(self, found: _Group, stay: Stay, wait_s: float) -> bool:
        """Wait for news, and return whether none has come."""
        if stay.waits_for is not None or self._must_confirm(found, stay):
            wait_s = min(wait_s, UNSETTLED_WAIT_S)
        with Tasks() as tasks:
            return await tasks.until_first(self._draining, tasks.start(found.changed.wait()), timeout_s=wait_s)

    def _group(self, group: str, topic: str) -> _Group:
        found = self._groups.pop((group, topic), None) or _Group(f"{topic} in group {group}")
        found.called_ms = self._now_ms
        expired_ms = self._now_ms - (WAIT_MS_MAX + RETURN_MS + KEPT_MS)
        groups = self._groups
        while groups and (len(groups) >= GROUPS_MAX or next(iter(groups.values())).called_ms < expired_ms):
            groups.popitem(last=False)
        groups[group, topic] = found
        return found

    @property
    def _now_ms(self) -> int:
        """The shard's time, because ranks must be comparable between its leaders."""
        return self._cluster.metadata.clock_ms

    def leadership_changed(self) -> None:
        """If this node no longer leads the metadata shard, forget everything, and send the calls to the new leader."""
        if not self._cluster.metadata.is_leader:
            for found in self._groups.values():
                found.changed.set()
            self._groups.clear()

    def conflicts(self) -> list[DatabaseConflict]:
        """Return one problem of each group and topic that has any. Only the metadata leader knows them."""
        conflicts = []
        for (group, topic), found in self._groups.items():
            stays = found.rivals.live(self._now_ms) if len(found.rivals.stays) > 1 else ()
            if problem := max((found.rivals.problem(each, found.name, self._now_ms) for each in stays), default=""):
                conflicts.append(DatabaseConflict(group, topic, problem))
        return sorted(conflicts, key=lambda each: (each.group, each.topic))[:CONFLICTS_MAX]


def _check(claim: Claim) -> None:
    if claim.database.dialect not in DIALECTS:
        raise Refused(Error.OUT_OF_RANGE, f"database.dialect must be one of {', '.join(DIALECTS)}")
    check_text(claim.database.name, 0, DATABASE_NAME_BYTES_MAX, "database.name")
    check_database(claim.database.id)
    check_range(len(claim.servers), 0, SERVERS_MAX, "the number of database.servers")
    for server in claim.servers:
        check_text(server.row, 0, NAME_BYTES_MAX, "database.servers.row")


def _decode(token: bytes) -> _Token:
    try:
        told = msgspec.msgpack.decode(token, type=_Token) if token else _Token()
    except msgspec.DecodeError:
        raise Refused(Error.MALFORMED_REQUEST, "token is not one that ClaimGroup has returned") from None
    if told.senior is not None:
        _check(Claim(told.senior))
    return told


def _shortened(database: Database) -> Database:
    """Keep the end of a long name, which has a file's own name."""
    return Database(database.dialect, printable(database.name[-NAME_BYTES_MAX:]), database.id)
