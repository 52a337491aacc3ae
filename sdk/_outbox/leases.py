"""The SQL of the outbox shipper's rounds, and of the lease that lets one shipper of a producer group work at a time.

A round is one database transaction. It raises the fencing token, deletes the rows of the last shipment, and reads the
rows of the next. The invariant is that rows are published only after the round that read them has committed. That
COMMIT proves that the shipper has not been superseded, that it has read the primary, and that a synchronous replica has
both the deletion and the rows.

A group has two rows in `tallymq_relay`:
    - The lease row, under the group's name. Its token is LOCKED for as long as any waiting row may already have been
      published. Otherwise `acquire` raises it, which fences a shipper that sends half messages (see `legacy_rows`).
    - The source row, under a name that no group can have. The source is this outbox as the shards know it. The row's
      token is the fencing token for publishes, and its `until_ms` holds the source's id. Half of that id is random, and
      half is a hash of the database, so that a copy of the database does not overwrite what shards remember of the
      original.

Clocks decide only when another shipper tries to take over.
"""

# ruff: noqa: S608 - the SQL holds only constants and "?"

import secrets
from collections.abc import Collection, Generator, Mapping, Sequence
from dataclasses import dataclass, field, replace

import xxhash

from tallymq._db.identity import identify
from tallymq._db.steps import Plain, Rows, Statement, number, text
from tallymq._inbox.sql.pruning import clock_ms
from tallymq._outbox import keeping, kept_rows, lost_commits, reading, rows
from tallymq._outbox.keeping import Keeping
from tallymq._outbox.rows import Row, begin_watched
from tallymq.databases import schema

LEASE_MS = 5_000
"""The lease duration, by the database's clock. An early takeover wastes a shipment but loses no message."""
LEASE_MS_MAX = 60_000
"""A lease that lasts longer than this came from a wrong clock, and is ignored."""
LOCKED = 2**63 - 1
"""The highest possible token. Stored data: every release since 0.3.0 marks a locked lease with it."""

_HELD = "producer_group = ? AND owner = ? AND token = ?"


@dataclass(frozen=True, slots=True)
class Round:
    """A held lease and its work: half messages that were shipped but not confirmed, or else the rows to ship."""

    group: str
    owner: str
    token: int
    rows: Sequence[Row] = ()
    shipped: Sequence[tuple[int, str]] = ()
    topics: Mapping[str, Collection[str]] = field(default_factory=dict)
    """The topics of each shipped transaction."""
    source: bytes = b""
    """The source id under which to publish the rows. Empty if the acquisition has not locked the lease."""
    unfenced: frozenset[str] = frozenset()
    """The topics whose waiting rows an earlier shipper may have published. Each must be taken over with `Tenure.fence`
    before its rows are shipped.
    """
    keeping: Keeping | None = None
    """The group's row in `tallymq_keeping` at the acquisition, if the group keeps the rows that it ships."""
    found_source: bytes = b""
    """The source id that the acquisition has found. It differs after a restart, a failover or a restore."""
    copies_until_ms: int = 0
    """See `lost_commits`."""


@dataclass(slots=True)
class Published:
    """What a shipper has learned from the broker since its last round."""

    numbers: list[int] = field(default_factory=list)
    """The ids of the last round's rows that this shipper has published."""
    names: list[bytes] = field(default_factory=list)
    """The rows that an earlier shipper has published, encoded by `rows.names_of`."""
    token_min: int = 0
    """Not 0 if a shard knows a token that the database does not."""
    time_ms: int = 0
    """The broker's time at its last reply, and so no earlier than the time at which it stored any of these rows."""
    fenced: set[str] = field(default_factory=set)
    """The topics that this shipper has taken over, or that no longer exist."""


HELD_ELSEWHERE = Round("", "", 0)
"""The result when another shipper holds the lease. If that shipper is dead, its lease expires after LEASE_MS."""


def acquire(
    dialect: str,
    group: str,
    owner: str,
    held_back: Collection[str] = (),
    holding: Collection[str] = (),
) -> Generator[Statement, Rows, Round | None]:
    """Take a group's lease and read its next work, leaving out the topics in `held_back`.

    Return HELD_ELSEWHERE if another shipper has the lease, and None if there is nothing to do.
    """
    holder, has_work = yield from _look(dialect, group)
    if not has_work and holder == owner:
        # Release the lease, so that the next client to write a row can ship it at once. Then look again: a client that
        # has just found the lease taken relies on this shipper.
        yield from leave(group, owner)
        holder, has_work = yield from _look(dialect, group)
    if not has_work:
        return None
    if holder not in {"", owner}:
        return HELD_ELSEWHERE
    yield from begin_watched(dialect)
    raised = f"token = CASE WHEN token < {LOCKED} THEN token + 1 ELSE {LOCKED} END, until_ms = {_expiry(dialect)}"
    sql = f"UPDATE tallymq_relay SET owner = ?, {raised} WHERE producer_group = ?"
    taking = Statement(f"{sql} AND (owner = ? OR NOT {_is_leased(dialect)})", [owner, group, owner])
    if (taken := (yield from _take(dialect, taking, group, owner, 0))) is None:
        yield Statement("ROLLBACK")
        return HELD_ELSEWHERE
    shipped, topics = yield from reading.unconfirmed(group, held_back)
    found = Round(group, owner, taken[0], shipped=shipped, topics=topics)
    if not shipped and taken[0] == LOCKED:
        # Take the source row before reading. Until it is taken, a shipper whose lease has expired can still read and
        # delete rows.
        found = replace((yield from _take_source(dialect, found)), unfenced=(yield from reading.topics(group)))
    if not shipped:
        found = replace(found, rows=(yield from reading.oldest(dialect, group, held_back, holding)))
    if found.rows and not found.source:
        yield Statement(f"UPDATE tallymq_relay SET token = {LOCKED} WHERE producer_group = ?", [group])
        found = yield from _take_source(dialect, found)
    if found.source:
        found = replace(found, found_source=found.source)
        found = yield from _with_copies(found)
        found = yield from _with_own_id(dialect, found)
        found = yield from _with_keeping(dialect, found)
    yield Statement("COMMIT")
    return found


def advance(
    dialect: str, last: Round, published: Published, held_back: Collection[str] = (), holding: Collection[str] = ()
) -> Generator[Statement, Rows, Round | None]:
    """Run a shipper's next round. Return None, with no change, if the shipper was superseded."""
    if not (token := (yield from _finish(dialect, last, published))):
        return None
    if published.token_min:
        last = yield from _with_copies(last)
    if published.fenced:
        last = yield from _with_own_id(dialect, replace(last, unfenced=last.unfenced - published.fenced))
    found = yield from reading.oldest(dialect, last.group, held_back, holding)
    yield Statement("COMMIT")
    return replace(last, token=token, rows=found)


def release(dialect: str, last: Round, published: Published, *, has_doubt: bool) -> Plain:
    """End a shipper's rounds. The lease stays locked if a waiting row may have been published."""
    if token := (yield from _finish(dialect, last, published, is_last=True)):
        if not has_doubt and last.unfenced <= published.fenced:
            yield Statement("UPDATE tallymq_relay SET token = ? WHERE producer_group = ?", [token, last.group])
        yield Statement("COMMIT")


def renew(dialect: str, group: str, owner: str) -> Plain:
    """Extend the lease, unless it was released or another shipper has taken it."""
    sql = f"UPDATE tallymq_relay SET until_ms = {_expiry(dialect)} WHERE producer_group = ? AND owner = ?"
    yield Statement(f"{sql} AND until_ms > 0", [group, owner])


def leave(group: str, owner: str) -> Plain:
    """Release the lease if this shipper holds it, so that others need not wait for it to expire."""
    sql = "UPDATE tallymq_relay SET until_ms = 0 WHERE producer_group = ? AND owner = ? AND until_ms > 0"
    yield Statement(sql, [group, owner])


def supersede(dialect: str, group: str) -> Generator[Statement, Rows, int]:
    """End the tenure of the shipper that is at work, and return the new fencing token.

    The caller's transaction then has the source row locked, so no round runs until it ends.
    """
    token = (yield from _take_source(dialect, Round(group, secrets.token_hex(16), 0))).token
    yield from _follow_token(group, token - 1, token)
    return token


def replace_source(group: str) -> Plain:
    """Give the source a new id, after `supersede`.

    Under the old id, shards remember the last shipment. A takeover would delete its rows instead of sending them again.
    """
    sql = "UPDATE tallymq_relay SET until_ms = ? WHERE producer_group = ?"
    yield Statement(sql, [secrets.randbits(63), _source_row(group)])


def note_unkept(dialect: str, group: str, broker_ms: int) -> Generator[Statement, Rows, bool]:
    """Record whether a shipper that keeps no rows has run a round since the last call, and return that.

    Such a shipper is of an earlier release, or its role cannot see `tallymq_keeping`.
    """
    found = yield Statement(
        "SELECT 1 FROM tallymq_keeping AS kept, tallymq_relay AS shipped "
        "WHERE kept.producer_group = ? AND shipped.producer_group = ? AND kept.token <> shipped.token",
        [group, _source_row(group)],
    )
    if not found.rows:
        return False
    yield from begin_watched(dialect)
    token = yield from supersede(dialect, group)
    yield from keeping.update(group, token=token, unkept_ms=(yield from clock_ms(dialect)))
    yield from keeping.raise_complete_time(group, broker_ms)
    yield Statement("COMMIT")
    return True


def _follow_token(group: str, former: int, token: int) -> Plain:
    """Raise the token in `tallymq_keeping` with the source's. If it has fallen behind, leave that to `note_unkept`."""
    sql = "UPDATE tallymq_keeping SET token = ? WHERE producer_group = ? AND token = ?"
    yield Statement(sql, [token, group, former])


def _with_copies(held: Round) -> Generator[Statement, Rows, Round]:
    return replace(held, copies_until_ms=(yield from lost_commits.copies_until_ms(held.group)))


def _with_keeping(dialect: str, acquired: Round) -> Generator[Statement, Rows, Round]:
    """Read whether the group keeps its rows. The source row is locked, so a later change supersedes this shipper."""
    known = yield from keeping.find(dialect, acquired.group)
    if known is None or not known.keep_ms:
        return acquired
    yield from _follow_token(acquired.group, acquired.token - 1, acquired.token)
    return replace(acquired, keeping=known)


def _raise_token(held: Round, token: int) -> Generator[Statement, Rows, bool]:
    """Replace the fencing token of a round. Return False if its shipper was superseded."""
    sql = f"UPDATE tallymq_relay SET token = ? WHERE {_HELD}"
    return (yield Statement(sql, [token, _source_row(held.group), held.owner, held.token])).count == 1


def _finish(
    dialect: str, last: Round, published: Published, *, is_last: bool = False
) -> Generator[Statement, Rows, int]:
    """Begin a round, and delete or keep the published rows. Return its token, or roll back and return 0."""
    yield from begin_watched(dialect)
    if is_last:
        # Lock the lease row before the source row, in the same order as `acquire`.
        yield Statement("UPDATE tallymq_relay SET until_ms = 0 WHERE producer_group = ?", [last.group])
    token = max(last.token + 1, published.token_min)
    if not (yield from _raise_token(last, token)):
        yield Statement("ROLLBACK")
        return 0
    if published.token_min:
        yield from lost_commits.note(dialect, last.group)
    named = yield from rows.named(published.names)
    numbers = [*published.numbers, *(row.number for row in named)]
    yield from rows.delete(dialect, numbers)
    if last.keeping is not None:
        # A row may be named twice: by this shipper, and by a shard that remembers it.
        known = {row.number: row for row in (*last.rows, *named)}
        yield from kept_rows.keep(last.group, [known[each] for each in sorted(set(numbers))], published.time_ms)
        yield from _follow_token(last.group, last.token, token)
    return token


def _look(dialect: str, group: str) -> Generator[Statement, Rows, tuple[str, bool]]:
    """Return the lease's holder, and whether there is work: rows, or a lease that a dead shipper has left locked."""
    lease = "FROM tallymq_relay WHERE producer_group = ?"
    abandoned = f"SELECT 0 {lease} AND token >= {LOCKED} AND NOT {_is_leased(dialect)}"
    work = f"COALESCE(({reading.ANY_WAITING}), ({reading.ANY_UNCONFIRMED}), ({abandoned}))"
    found = yield Statement(f"SELECT (SELECT owner {lease} AND {_is_leased(dialect)}), {work}", [group] * 4)
    return text(found.rows[0][0] or "").strip(), found.rows[0][1] is not None


def _take(
    dialect: str, taking: Statement, name: str, owner: str, first_ms: int
) -> Generator[Statement, Rows, tuple[int, int] | None]:
    """Run `taking` on a row of `tallymq_relay`, after inserting the row if it is missing.

    Return the row's `token` and `until_ms` if `owner` holds the row now, and otherwise None.
    """
    query = Statement("SELECT owner, token, until_ms FROM tallymq_relay WHERE producer_group = ?", [name])
    yield taking
    if not (found := (yield query).rows):
        # Insert only if the row is missing. On MySQL the insert would lock an existing row and block other shippers.
        verb, ending = schema.insert_or_ignore(dialect, "tallymq_relay")
        columns = "producer_group, owner, token, until_ms"
        yield Statement(f"{verb} tallymq_relay ({columns}) VALUES (?, '', 0, ?){ending}", [name, first_ms])
        yield taking
        found = (yield query).rows
    return (number(found[0][1]), number(found[0][2])) if text(found[0][0]).strip() == owner else None


def _take_source(dialect: str, acquired: Round) -> Generator[Statement, Rows, Round]:
    name = _source_row(acquired.group)
    sql = "UPDATE tallymq_relay SET owner = ?, token = token + 1 WHERE producer_group = ?"
    taken = yield from _take(
        dialect, Statement(sql, [acquired.owner, name]), name, acquired.owner, secrets.randbits(63)
    )
    assert taken is not None, "the update has no condition"
    return replace(acquired, token=taken[0], source=taken[1].to_bytes(8) + xxhash.xxh64_digest(name.encode()))


def _with_own_id(dialect: str, held: Round) -> Generator[Statement, Rows, Round]:
    """Tie the source's id to this database, once no waiting row can have been published under the former id."""
    if held.unfenced:
        return held
    database = xxhash.xxh32_digest(repr(tuple(filter(None, (yield from identify(dialect)).stamp))).encode())
    source = held.source[:4] + database + held.source[8:]
    if source != held.source:
        sql = "UPDATE tallymq_relay SET until_ms = ? WHERE producer_group = ?"
        yield Statement(sql, [int.from_bytes(source[:8]), _source_row(held.group)])
    return replace(held, source=source)


def _source_row(group: str) -> str:
    return f"source {xxhash.xxh128_hexdigest(group.encode())}"


def _expiry(dialect: str) -> str:
    return f"{schema.CLOCK_MS[dialect]} + {LEASE_MS}"


def _is_leased(dialect: str) -> str:
    now = schema.CLOCK_MS[dialect]
    return f"(until_ms BETWEEN {now} AND {now} + {LEASE_MS_MAX} AND token <= {LOCKED})"
