"""Decides which of the databases that one group's consumers of a topic use may have the messages.

The database that came first keeps them. Its `rank_ms` says since when, and its consumers carry that along when their
connections move, and from one leader to the next. A database with consumers is in one of three states:

- It *receives*, and has a rank.
- It *waits for* an earlier database that has consumers, because it cannot be that one's successor after a failover or
  a restart. It receives once those consumers have stopped.
- It is *excluded*, because it was seen to run beside an earlier database. It waits until an operator moves the group
  to it, or until a consumer that receives finds it behind its own connection, as after a switchover.

A database's arrival begins a *round*, in which all consumers are asked to identify their databases again. Two that are
both confirmed in one round run side by side. A server that has failed over confirms nothing, so nobody waits for it.
"""

import math
from dataclasses import dataclass, field

from msgspec.structs import replace

from tallymq.proto.broker_logic.database_relations import (
    Database,
    Heartbeats,
    Relation,
    is_excluded,
    lacks_heartbeats,
    relation,
)
from tallymq.txn.model.types import DatabaseExclusion

DATABASES_MAX = 32
"""For one group and topic. Further databases with consumers are ignored."""
EXCLUSIONS_MAX = 16
"""For one group and topic. A further one replaces the oldest whose database has no consumers."""
RETURN_MS = 5_000
"""How long a consumer counts as live after a reply, until its next call."""
KEPT_MS = 300_000
"""How long a database without consumers keeps its rank, so that it takes the group back from one that came since."""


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
    has_answered: bool = False
    """Whether one of them has heard of this round, and called again."""
    is_confirmed: bool = False
    """Whether one of them has found the database to be a primary in this round."""
    ran_beside: set[Stay] = field(default_factory=set)
    waits_for: Database | None = None
    is_excluded: bool = False

    def is_live(self, now_ms: int) -> bool:
        """Return whether the database has consumers."""
        return self.calls > 0 or now_ms < self.live_until_ms


class Rivals:
    """The databases of one group on one topic. Change their `Stay`, and then call `judge`."""

    def __init__(self) -> None:
        self.stays: dict[Database, Stay] = {}
        self.exclusions: tuple[DatabaseExclusion, ...] = ()
        """Oldest first. The caller stores them."""
        self.round = 0
        self._last_rank_ms = 0

    def arrive(self, database: Database, now_ms: int) -> Stay:
        """Return a calling consumer's stay. If the database had no consumers, begin a round."""
        self._forget(now_ms)
        stay = self.stays.get(database) or Stay(database)
        if not stay.is_live(now_ms) and (database in self.stays or len(self.stays) < DATABASES_MAX):
            self.stays[database] = stay
            self._begin_round()
        return stay

    def replace_exclusions(self, exclusions: tuple[DatabaseExclusion, ...], now_ms: int) -> None:
        """Take over other exclusions, and forget what was seen before, which would bring the former ones back."""
        self.exclusions = exclusions
        for stay in self.stays.values():
            stay.ran_beside.clear()
        self._begin_round()
        self.judge(now_ms)

    def exclude(self, database: Database, own: Database, now_ms: int) -> None:
        """Exclude a database in favor of the group's own."""
        exclusion = DatabaseExclusion(database.name, database.id, own.name, own.id)
        if any(each.id == database.id and each.own_id == own.id for each in self.exclusions):
            return
        kept = list(self.exclusions)
        if len(kept) >= EXCLUSIONS_MAX:
            live_ids = {each.database.id for each in self.live(now_ms)}
            if (unused := next((each for each in kept if each.id not in live_ids), None)) is None:
                return
            kept.remove(unused)
        self.exclusions = (*kept, exclusion)

    def knows(self, database_id: str) -> bool:
        """Return whether a consumer has named this database."""
        stored_ids = {id_ for each in self.exclusions for id_ in (each.id, each.own_id)}
        return database_id in stored_ids or any(each.id == database_id for each in self.stays)

    def move_to(self, database_id: str, now_ms: int) -> bool:
        """Give the group to a database that waits, and exclude those that had it. Return whether it had waited."""
        self.judge(now_ms)
        stored = [Stay(Database("", each.name, each.id)) for each in self.exclusions]
        target = next((each for each in (*self.stays.values(), *stored) if each.database.id == database_id), None)
        if target is None or not ((lifted := self._exclusions_of(target)) or target.waits_for):
            return False
        own = target.database
        former = [Database(own.dialect, each.own_name, each.own_id) for each in lifted]
        former += [each.database for each in self.stays.values() if each.rank_ms < math.inf]
        others = [each for each in self.exclusions if each not in lifted]
        self.exclusions = tuple(replace(each, own_name=own.name, own_id=own.id) for each in others)
        for database in former:
            if relation(replace(database, dialect=own.dialect), own) is not Relation.SAME:
                self.exclude(database, own, now_ms)
        self.replace_exclusions(self.exclusions, now_ms)
        return True

    def judge(self, now_ms: int) -> None:
        """Decide who waits."""
        self._forget(now_ms)
        self._apply_exclusions(now_ms)
        seniors: list[Stay] = []
        for stay in sorted(self.stays.values(), key=lambda each: each.rank_ms):
            if stay.is_live(now_ms) and not stay.is_excluded:
                self._place(stay, seniors, now_ms)
            if stay.rank_ms < math.inf:
                seniors.append(stay)

    def live(self, now_ms: int) -> list[Stay]:
        """Return the databases that have consumers."""
        return [each for each in self.stays.values() if each.is_live(now_ms)]

    def problem(self, stay: Stay, group: str, topic: str, now_ms: int) -> str:
        """Return what is wrong for the consumers on one database, or ""."""
        consumers = f"The consumers of {topic} in group {group}"
        if stay.waits_for is not None:
            return (
                f"{consumers} on database {stay.database} wait, because the group runs on another database, "
                f"{stay.waits_for}. A copy, such as staging, needs its own group. After a move, run "
                f"`tallymq group move {group} {stay.database.id}`."
            )
        for other in self.live(now_ms):
            if other.waits_for is None and (other in stay.ran_beside or stay in other.ran_beside):
                names = " and ".join(sorted([str(stay.database), str(other.database)]))
                return (
                    f"{consumers} use two databases, {names}, and each gets only some of the messages. None waits, "
                    "because one consumer has reached both. A copy, such as staging, needs its own group."
                )
        return ""

    def _begin_round(self) -> None:
        self.round += 1
        for each in self.stays.values():
            each.has_answered = False
            each.is_confirmed = False

    def _exclusions_of(self, stay: Stay) -> list[DatabaseExclusion]:
        return [each for each in self.exclusions if is_excluded(stay.database, stay.heartbeats, each)]

    def _apply_exclusions(self, now_ms: int) -> None:
        matches = {stay: self._exclusions_of(stay) for stay in self.stays.values()}
        own_ranks = {stay.rank_ms for stay, found in matches.items() if not found} - {math.inf}
        for stay, found in matches.items():
            stay.is_excluded = bool(found) and stay.rank_ms not in own_ranks
            if stay.is_excluded:
                stay.rank_ms = math.inf
                stay.waits_for = Database(stay.database.dialect, found[-1].own_name, found[-1].own_id)
                if stay.is_live(now_ms) and all(each.id != stay.database.id for each in found):
                    # It has restarted. After some more restarts, its heartbeats would no longer show the stored id.
                    self.exclude(stay.database, stay.waits_for, now_ms)
            elif found:
                # A consumer has brought its rank here, so the address of the group's database now leads to this one.
                self.exclusions = tuple(each for each in self.exclusions if each not in found)

    def _place(self, stay: Stay, seniors: list[Stay], now_ms: int) -> None:
        """Let a database receive, wait, or be excluded. `seniors` are those with an earlier or equal rank."""
        stay.ran_beside.update(each for each in seniors if _run_side_by_side(each, stay))
        # Equal ranks say that one process has seen both databases.
        earlier = [each for each in seniors if each.rank_ms != stay.rank_ms]
        seen_beside = next((each for each in earlier if each in stay.ran_beside), None)
        senior = seen_beside or next((each for each in earlier if _keeps_out(each, stay, now_ms)), None)
        stay.waits_for = None if senior is None else senior.database
        if seen_beside is not None:
            self.exclude(stay.database, seen_beside.database, now_ms)
            stay.is_excluded = True
        if senior is not None:
            stay.rank_ms = math.inf
        elif stay.rank_ms == math.inf:
            # Each new rank must be unique.
            self._last_rank_ms = max(now_ms, self._last_rank_ms + 1)
            stay.rank_ms = self._last_rank_ms

    def _forget(self, now_ms: int) -> None:
        departed = [each for each in self.stays.values() if not each.is_live(now_ms)]
        gone = [each for each in departed if each.live_until_ms + KEPT_MS <= now_ms]
        if departed and not gone and len(self.stays) >= DATABASES_MAX:
            # The first in rank is the one that a copy waits for.
            gone = [max(departed, key=lambda each: each.rank_ms)]
        for stay in gone:
            del self.stays[stay.database]
        for stay in self.stays.values():
            stay.ran_beside.difference_update(gone)


def _is_no_successor(senior: Stay, junior: Stay) -> bool:
    found = relation(senior.database, junior.database)
    if found is Relation.NAMESAKES:
        return lacks_heartbeats(senior.database, senior.heartbeats, junior.database, junior.heartbeats)
    return found is Relation.DIFFERENT


def _keeps_out(senior: Stay, junior: Stay, now_ms: int) -> bool:
    return senior.is_live(now_ms) and _is_no_successor(senior, junior)


def _run_side_by_side(senior: Stay, junior: Stay) -> bool:
    if not (senior.has_answered and junior.has_answered):
        return False
    if senior.is_confirmed and junior.is_confirmed:
        return relation(senior.database, junior.database) is not Relation.SAME
    # An outage of the first database must not weaken its claim.
    return _is_no_successor(senior, junior)
