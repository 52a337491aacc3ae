"""Answers `ClaimGroup`: tells consumers whether their group runs on their database (`database_rivals`), and
whether the cluster has lost a change of its filter (`filter_marks`).

Each consumer with an inbox keeps such a call open. Its subscriptions and fetches would not do: a busy consumer has
none, and a waiting one must have none. Only the exclusions are stored, in the group's options. Each reply has a token
for the next call, from which a new leader learns who came first. The server and `memory://` share this logic.
"""

import math
import re
import secrets
import zlib
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec
from msgspec import Struct

from tallymq.proto import broker_pb2
from tallymq.proto.broker_logic.database_relations import Database, Heartbeats, Relation, is_excluded, relation
from tallymq.proto.broker_logic.database_rivals import KEPT_MS, RETURN_MS, Rivals
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.filter_marks import KnownFilter, check_mark, known_filter
from tallymq.proto.broker_logic.filters import Filter, filter_of
from tallymq.proto.broker_logic.handler_conflicts import CONFLICTS_MAX, printable
from tallymq.proto.broker_logic.validation import (
    LIMIT_MAX,
    NAME_BYTES_MAX,
    WAIT_MS_MAX,
    check_database,
    check_name,
    check_range,
    check_text,
)
from tallymq.proto.headers import UNREAD_FILTER_MARK
from tallymq.txn.consumption.group_options import options_of
from tallymq.txn.model.answers import GroupInfo
from tallymq.txn.model.commands import UpdateGroup
from tallymq.txn.model.types import DatabaseExclusion, GroupOptions, View

GROUPS_MAX = 100_000
"""Pairs of a group and a topic. Beyond that, the one with the oldest call is forgotten."""
SERVERS_MAX = 8
DATABASE_NAME_BYTES_MAX = 1_024
DIALECTS = ("postgresql", "mysql", "sqlite")
UNSETTLED_WAIT_MS = 2_000
"""The longest call of a consumer that waits, or that has not confirmed its database in this round."""

_ID = re.compile("[0-9a-f]{32}([0-9a-f]{16})?")


class Claim(Struct, frozen=True):
    """A consumer's call. The fields are those of `ClaimGroupRequest` in proto/broker.proto."""

    database: Database
    servers: tuple[Heartbeats, ...] = ()
    is_fresh: bool = False
    token: bytes = b""
    filter_mark: str = ""
    filter: Filter | None = None


class Verdict(Struct, frozen=True):
    """The fields are those of `ClaimGroupReply` in proto/broker.proto."""

    token: bytes
    must_wait: bool = False
    problem: str = ""
    identify_again: bool = False
    filter_mark: str = ""
    is_filter_lost: bool = False


class DatabaseConflict(Struct, frozen=True):
    """The fields are those of `DatabaseConflict` in proto/admin.proto."""

    group: str
    topic: str
    message: str
    is_filter_lost: bool = False


class _Token(Struct, frozen=True):
    """What a consumer was last told. It is not signed: who may call this may also take the group's messages."""

    epoch: int = 0
    round: int = 0
    problem_crc: int = 0
    rank_ms: int | None = None
    senior: Database | None = None
    """The database in whose favor the consumer's database is excluded."""
    filter_time_ms: int = 0
    stated_mark: str = ""
    """These two are what the reply's filter mark follows from."""


@dataclass
class _Group:
    name: str
    topic: str
    called_ms: int = 0
    epoch: int = field(default_factory=lambda: secrets.randbits(62) + 1)
    """Tells this record from that of an earlier leader."""
    rivals: Rivals = field(default_factory=Rivals)
    outcome: object = None
    """What the last `judge` has found."""
    calls: set[OpenClaim] = field(default_factory=set)
    stored: tuple[DatabaseExclusion, ...] = ()
    """The exclusions in the group's options, as last read."""
    proposed: tuple[DatabaseExclusion, ...] | None = None
    """The exclusions of the last `update`, until they are read back."""
    filter: KnownFilter = field(default_factory=KnownFilter)
    """As last read."""
    lost_mark: str = ""
    """The mark of the last consumer that had to wait for a lost filter."""

    def read(self, info: GroupInfo | None, now_ms: int) -> None:
        """Take over the stored exclusions if somebody else has changed them, as an earlier leader or a deletion has."""
        stored = _exclusions_in(info, self.topic)
        if stored == self.proposed:
            self.proposed = None
        elif stored != self.stored:
            self.rivals.replace_exclusions(stored, now_ms)
        self.stored = stored

    def update(self) -> UpdateGroup | None:
        """Return the command that stores the exclusions, unless they are stored."""
        if self.rivals.exclusions == self.stored:
            return None
        self.proposed = self.rivals.exclusions
        options = GroupOptions(self.topic, database_exclusions=self.proposed)
        return UpdateGroup(self.name, options, ("database_exclusions",))

    def judge(self, now_ms: int) -> None:
        """Decide who waits, and wake the open calls if that is news."""
        self.rivals.judge(now_ms)
        if (outcome := (self.rivals.round, self.problems(now_ms))) != self.outcome:
            self.outcome = outcome
            self.wake()

    def problems(self, now_ms: int) -> set[str]:
        """Return what is wrong for the consumers on any database."""
        return {self.rivals.problem(each, self.name, self.topic, now_ms) for each in self.rivals.live(now_ms)} - {""}

    def read_filter(self, known: KnownFilter) -> None:
        """Take the group's filter, and wake the open calls if an operator has changed it."""
        if known.time_ms != self.filter.time_ms:
            self.wake()
        self.filter = known
        if not known.lacks(self.lost_mark):
            self.lost_mark = ""

    def conflict(self, now_ms: int) -> DatabaseConflict | None:
        """Return one problem for the cluster's health."""
        if (len(self.rivals.stays) > 1 or self.rivals.exclusions) and (problems := self.problems(now_ms)):
            return DatabaseConflict(self.name, self.topic, max(problems))
        problem = self.filter.problem(self.name, self.topic, self.lost_mark)
        if problem and self.rivals.live(now_ms):
            return DatabaseConflict(self.name, self.topic, problem, is_filter_lost=True)
        return None

    def wake(self) -> None:
        """Have the open calls answered."""
        for call in self.calls:
            call.wake()


class OpenClaim:
    """One call. Its database has consumers until `close`, and for `RETURN_MS` longer if the call was answered."""

    def __init__(self, group: _Group, claim: Claim, told: _Token, now_ms: int, wake: Callable[[], None]) -> None:
        self._group = group
        self._told = told
        self._filter_mark = claim.filter_mark
        self._filter_in_code = claim.filter
        if self._filter_problem():
            group.lost_mark = claim.filter_mark
        self._is_answered = False
        self._stay = group.rivals.arrive(_shortened(claim.database), now_ms)
        self._join(claim, now_ms)
        group.judge(now_ms)
        self.wake = wake
        group.calls.add(self)

    def _join(self, claim: Claim, now_ms: int) -> None:
        rivals = self._group.rivals
        stay = self._stay
        told = self._told
        stay.calls += 1
        stay.heartbeats = claim.servers or stay.heartbeats
        if told.rank_ms is not None:
            stay.rank_ms = min(stay.rank_ms, told.rank_ms)
        if (told.epoch, told.round) == (self._group.epoch, rivals.round):
            stay.has_answered = True
            stay.is_confirmed |= claim.is_fresh
        if told.senior is not None and self._has_only_token_as_evidence(told.senior):
            rivals.exclude(stay.database, _shortened(told.senior), now_ms)

    def _has_only_token_as_evidence(self, senior: Database) -> bool:
        """Return whether the consumer's database, which was excluded at its last call, would now be taken for new."""
        stay = self._stay
        is_own = any(each.own_id == stay.database.id for each in self._group.rivals.exclusions)
        if is_own or stay.is_excluded or stay.rank_ms < math.inf or relation(senior, stay.database) is Relation.SAME:
            return False
        # The last leader may have stored nothing, as during an upgrade. And only heartbeats show a server's restart.
        return self._told.epoch != self._group.epoch or not stay.heartbeats

    def patience_ms(self, now_ms: int) -> float:
        """Return how long the call may wait for `wake`. It is 0 if there is news already."""
        if self._token(now_ms) != self._told:
            return 0
        # Until it has read its mark, such a consumer gets no messages. It tries again before each call.
        must_read = self._filter_mark == UNREAD_FILTER_MARK and self._group.filter.may_be_outdated
        is_unsettled = must_read or self._stay.waits_for is not None or self._must_confirm(now_ms)
        return UNSETTLED_WAIT_MS if is_unsettled else math.inf

    def answer(self, now_ms: int, *, has_timed_out: bool) -> Verdict:
        """Return the reply."""
        self._group.judge(now_ms)
        self._is_answered = True
        is_filter_lost = bool(self._filter_problem())
        return Verdict(
            msgspec.msgpack.encode(self._token(now_ms)),
            must_wait=is_filter_lost or self._stay.waits_for is not None,
            problem=self._problem(now_ms),
            identify_again=has_timed_out or self._must_confirm(now_ms),
            filter_mark=self._next_mark(now_ms),
            is_filter_lost=is_filter_lost,
        )

    def close(self, now_ms: int) -> None:
        """End the call. Without an answer, its consumer has stopped, so a successor on another database can begin."""
        self._group.calls.remove(self)
        self._stay.calls -= 1
        self._stay.live_until_ms = now_ms + (RETURN_MS if self._is_answered else 0)
        self._group.judge(now_ms)

    def _token(self, now_ms: int) -> _Token:
        stay = self._stay
        return _Token(
            self._group.epoch,
            self._group.rivals.round,
            zlib.crc32(self._problem(now_ms).encode()),
            rank_ms=None if stay.rank_ms == math.inf else int(stay.rank_ms),
            senior=stay.waits_for if stay.is_excluded else None,
            filter_time_ms=self._group.filter.time_ms,
            stated_mark=self._filter_mark,
        )

    def _problem(self, now_ms: int) -> str:
        group = self._group
        return self._filter_problem() or group.rivals.problem(self._stay, group.name, group.topic, now_ms)

    def _next_mark(self, now_ms: int) -> str:
        """A mark builds on the former one, so a consumer gets none before it has read that."""
        if self._filter_mark == UNREAD_FILTER_MARK:
            return ""
        return self._group.filter.mark_with_code(self._filter_mark, self._filter_in_code, now_ms)

    def _filter_problem(self) -> str:
        if self._filter_in_code is not None:
            return ""
        return self._group.filter.problem(self._group.name, self._group.topic, self._filter_mark)

    def _must_confirm(self, now_ms: int) -> bool:
        return not self._stay.is_confirmed and len(self._group.rivals.live(now_ms)) > 1


class GroupClaims:
    """The databases of all groups. Callers pass a time that is comparable between leaders.

    `find_group` reads a stored group, and `metadata` returns a view of the metadata shard, if that can lose changes.
    After `open` and `move`, the caller commits what `update` returns.
    """

    def __init__(
        self, find_group: Callable[[str], GroupInfo | None], metadata: Callable[[], View | None] = lambda: None
    ) -> None:
        self._find_group = find_group
        self._metadata = metadata
        self._groups = OrderedDict[tuple[str, str], _Group]()
        """By group and topic, in the order of their last calls."""

    def open(self, group: str, topic: str, claim: Claim, now_ms: int, wake: Callable[[], None]) -> OpenClaim:
        """Begin a call, which must be closed. `wake` is called when it has news. Raises Refused."""
        check_name(group, "consumer_group")
        check_name(topic, "topic")
        _check(claim)
        told = _decode(claim.token)
        return OpenClaim(self._use(group, topic, now_ms), claim, told, now_ms, wake)

    def move(self, group: str, database_id: str, now_ms: int) -> dict[str, bool]:
        """Give a group to a database. Return the topics that know the database, and whether it had waited there.

        Raises Refused.
        """
        check_name(group, "group")
        if not _ID.fullmatch(database_id):
            raise Refused(Error.MALFORMED_REQUEST, "database must be an id of 32 or 48 lower-case hex digits")
        info = self._find_group(group)
        topics = {each.topic for each in (info.options if info else ()) if each.database_exclusions}
        topics.update(topic for name, topic in self._groups if name == group)
        if info is None and not topics:
            raise Refused(Error.UNKNOWN_GROUP, group)
        has_waited: dict[str, bool] = {}
        for topic in sorted(topics):
            found = self._use(group, topic, now_ms)
            if found.rivals.knows(database_id):
                has_waited[topic] = found.rivals.move_to(database_id, now_ms)
                found.judge(now_ms)
        if not has_waited:
            raise Refused(
                Error.OUT_OF_RANGE,
                f"{group}, database {database_id}",
                message="No consumer of the group has named this database, so the group was not moved.",
                hint="Start the consumers on the new database. If they wait, their log names its id.",
            )
        return has_waited

    def has_changed(self, group: str, topic: str) -> bool:
        """Return whether a group's exclusions differ from those that were last read."""
        found = self._groups.get((group, topic))
        return found is not None and found.rivals.exclusions != found.stored

    def update(self, group: str, topic: str, now_ms: int) -> UpdateGroup | None:
        """Return the command that stores a group's exclusions, unless they are stored or the group does not exist."""
        if (found := self._groups.get((group, topic))) is None or (info := self._find_group(group)) is None:
            return None
        found.read(info, now_ms)
        return found.update()

    def _use(self, group: str, topic: str, now_ms: int) -> _Group:
        found = self._groups.pop((group, topic), None) or _Group(group, topic)
        found.called_ms = now_ms
        self._forget_idle(now_ms)
        self._groups[group, topic] = found
        info = self._find_group(group)
        found.read(info, now_ms)
        found.read_filter(known_filter(info, group, topic, self._metadata()))
        return found

    def group_changed(self, group: str) -> None:
        """Wake the open calls of each topic on which an operator has changed a group's filter."""
        info = self._find_group(group)
        for options in info.options if info else ():
            if (found := self._groups.get((group, options.topic))) is not None:
                found.read_filter(known_filter(info, group, options.topic, self._metadata()))

    def _forget_idle(self, now_ms: int) -> None:
        while self._groups:
            oldest = next(iter(self._groups.values()))
            is_expired = not oldest.calls and oldest.called_ms + WAIT_MS_MAX + RETURN_MS + KEPT_MS < now_ms
            if len(self._groups) < GROUPS_MAX and not is_expired:
                return
            self._groups.popitem(last=False)

    def clear(self) -> None:
        """Forget everything, and wake the open calls."""
        for found in self._groups.values():
            found.wake()
        self._groups.clear()

    def conflicts(self, now_ms: int) -> list[DatabaseConflict]:
        """Return one problem of each group and topic that has any."""
        conflicts = [conflict for found in self._groups.values() if (conflict := found.conflict(now_ms))]
        return sorted(conflicts, key=lambda each: (each.group, each.topic))[:CONFLICTS_MAX]


def moved_topics(has_waited: dict[str, bool]) -> list[str]:
    """Return the topics of a `MoveGroupReply`, from the result of `GroupClaims.move`."""
    return [topic for topic in has_waited if has_waited[topic]][:LIMIT_MAX]


def verdict_without_leader(info: GroupInfo | None, topic: str, claim: Claim, now_ms: int) -> Verdict:
    """Answer a first call from a replica's copy of the group, while the leader cannot be asked. Raises Refused.

    A consumer begins, unless its database is excluded.
    """
    exclusions = _exclusions_in(info, topic)
    if info is None or not any(is_excluded(claim.database, claim.servers, each) for each in exclusions):
        return Verdict(msgspec.msgpack.encode(_Token()))
    call = GroupClaims(lambda _: info).open(info.name, topic, claim, now_ms, lambda: None)
    return call.answer(now_ms, has_timed_out=False)


def claim_of(request: broker_pb2.ClaimGroupRequest) -> Claim:
    """Decode a call. Raises Refused."""
    given = request.database
    check_database(given.id, given.instance)
    servers = tuple(Heartbeats(each.row, each.first_time_ms, each.last_time_ms) for each in given.servers)
    database = Database(given.dialect, given.name, given.id + given.instance)
    in_code = filter_of(request.tags, request.where)
    return Claim(database, servers, request.is_fresh, request.token, request.filter_mark, in_code)


def verdict_message(verdict: Verdict) -> broker_pb2.ClaimGroupReply:
    """Encode a reply."""
    return broker_pb2.ClaimGroupReply(**msgspec.structs.asdict(verdict))


def _exclusions_in(info: GroupInfo | None, topic: str) -> tuple[DatabaseExclusion, ...]:
    return () if info is None else options_of(info, topic).database_exclusions


def _check(claim: Claim) -> None:
    if claim.database.dialect not in DIALECTS:
        raise Refused(Error.OUT_OF_RANGE, f"database.dialect must be one of {', '.join(DIALECTS)}")
    check_text(claim.database.name, 0, DATABASE_NAME_BYTES_MAX, "database.name")
    check_database(claim.database.id[:32], claim.database.id[32:])
    check_mark(claim.filter_mark)
    check_range(len(claim.servers), 0, SERVERS_MAX, "the number of database.servers")
    for server in claim.servers:
        check_text(server.row, 0, NAME_BYTES_MAX, "database.servers.row")


def _decode(token: bytes) -> _Token:
    try:
        told = msgspec.msgpack.decode(token, type=_Token) if token else _Token()
    except msgspec.DecodeError, RecursionError:
        raise Refused(Error.MALFORMED_REQUEST, "token is not one that ClaimGroup has returned") from None
    if told.senior is not None:
        _check(Claim(told.senior))
    return told


def _shortened(database: Database) -> Database:
    """Keep the end of a long name, which has a file's own name."""
    return Database(database.dialect, printable(database.name[-NAME_BYTES_MAX:]), database.id)
