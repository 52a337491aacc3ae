"""The steps of `relay resend`, which puts kept rows back into the outbox after a loss that no shipper can see.

Nobody knows which of the rows the receivers have applied. If a key has several, a receiver may lack an earlier row and
have a later one, so the earlier row would set the key back. On a key-ordered topic such a row counts as overtaken.
"""

import enum
from collections.abc import Collection, Generator, Mapping, Sequence
from dataclasses import dataclass

from tallymq._db.steps import Plain, Rows, Statement
from tallymq._outbox import keeping, kept_rows, leases, resending
from tallymq._outbox.kept_rows import Selection
from tallymq._outbox.rows import Row, begin_watched
from tallymq.exceptions import ConfigurationError

KEYS_MAX = 1_000_000
"""The most keys of a topic that a resend remembers. A further key's rows count as overtaken, and are never skipped."""


class Overtaken(enum.Enum):
    """What happens to the rows that may be overtaken."""

    REFUSE = enum.auto()
    """If a key-ordered topic has one, nothing is sent. To send the others first would reverse the order of its key."""
    INCLUDE = enum.auto()
    SKIP = enum.auto()
    """Only the last row of each key is sent, also on topics without key order."""


@dataclass(frozen=True, slots=True)
class Part:
    """The kept rows of one group and topic since the time. `overtaken` counts those with a later row of their key."""

    group: str
    topic: str
    rows: int
    overtaken: int


@dataclass(frozen=True, slots=True)
class Plan:
    """What a resend would send, and the problem of each group whose kept rows do not reach back to the time."""

    parts: Sequence[Part]
    gaps: Sequence[str]


def plan(dialect: str, group: str, topic: str, since_ms: int) -> Generator[Statement, Rows, Plan]:
    """Count the kept rows of a group and a topic, where "" means all. Raises ConfigurationError."""
    groups = [each for each in (yield from keeping.find_all(dialect)) if group in ("", each.producer_group)]
    if not groups:
        raise ConfigurationError(
            f"Producer group {group} keeps no sent rows here." if group else "This database keeps no sent rows.",
            hint="Rows are kept only with keep_sent= or `tallymq relay --keep-sent`, and only from then on.",
        )
    parts = []
    gaps = []
    for known in groups:
        name = known.producer_group
        for each in [topic] if topic else (yield from kept_rows.topics(name)):
            part, _last_ids = yield from _count(Selection(name, each, visible_ms=since_ms, sent_ms=since_ms))
            if part.rows:
                parts.append(part)
        if since_ms < known.complete_ms:
            gaps.append(resending.describe_gap(name, since_ms, known.complete_ms))
    return Plan(parts, gaps)


def resend(
    dialect: str, planned: Sequence[Part], since_ms: int, overtaken: Overtaken, ordered: Collection[str]
) -> Generator[Statement, Rows, list[Part] | None]:
    """Put the rows of the planned groups and topics back, and return their counts. Return None if that is refused.

    It is one transaction, so that an interrupted command changes nothing. Rows that were shipped since the plan are
    included, because each key's last row must arrive last.
    """
    yield from begin_watched(dialect)
    for group in sorted({each.group for each in planned}):
        yield from leases.supersede(dialect, group)
        yield from leases.replace_source(group)
        if (known := (yield from keeping.read(group))) is not None:
            yield from resending.start_counting(dialect, known)
    done = []
    for each in planned:
        selection = Selection(each.group, each.topic, visible_ms=since_ms, sent_ms=since_ms)
        part, last_ids = yield from _count(selection)
        if part.overtaken and overtaken is Overtaken.REFUSE and each.topic in ordered:
            yield Statement("ROLLBACK")
            return None
        yield from _put_back(dialect, selection, last_ids if overtaken is Overtaken.SKIP else {})
        done.append(part)
    yield Statement("COMMIT")
    return done


def _count(selection: Selection) -> Generator[Statement, Rows, tuple[Part, dict[bytes, int]]]:
    """Count a selection's rows, and return the id of each key's last row too."""
    rows = 0
    keyed = 0
    last_ids: dict[bytes, int] = {}
    after = selection.start
    while packs := (yield from kept_rows.page(selection, after)):
        for row in (row for pack in packs for row in pack.rows):
            rows += 1
            if key := row.outgoing.key:
                keyed += 1
                if key in last_ids or len(last_ids) < KEYS_MAX:
                    last_ids[key] = max(row.number, last_ids.get(key, row.number))
        after = packs[-1].position
    return Part(selection.group, selection.topic, rows, keyed - len(last_ids)), last_ids


def _put_back(dialect: str, selection: Selection, last_ids: Mapping[bytes, int]) -> Plain:
    """Put a selection back. Of the keys in `last_ids`, only those rows go."""

    def is_wanted(row: Row) -> bool:
        return row.number == last_ids.get(row.outgoing.key, row.number)

    after = selection.start
    while packs := (yield from kept_rows.page(selection, after)):
        yield from resending.put_back_counted(dialect, selection, packs, is_wanted, is_by_hand=True)
        after = packs[-1].position
