"""The SQL that tells the processes of a starter about each other's callbacks.

A saga's callback runs when the saga ends, but the process that ends it may not have that callback. Two kinds of row
keep the callback from being lost:

- A *registration* says that some process has the callback, so no other may end a saga in its place.
- Before the first registration, a saga without callbacks looks like one whose worker has yet to start. It ends, and
  leaves a *skipped* row. A later worker deletes that row and runs the callback.

Both are rows of `tallymq_barrier`, which is created together with `tallymq_saga`, so they need no migration. They are
not the barriers of steps, and give the columns other meanings:

    step_id         `saga-KIND-STATE` for a registration, and `saga-KIND-STATE-TIME-STEP` for a skipped callback. KIND
                    is a hash of the group and the saga's name, and STEP is the id of the saga's first step. These keys
                    sort after every step's id, and the skipped ones by their time.
    consumer_group  the starter's producer group
    state           the final state that the callback is for
    detail          the saga's name

A role that lacks rights on that table, or from which a policy may hide rows, cannot use these rows. It falls back on a
*note* in the saga's timeline, which stands for the skipped row. `noted` and `forget_noted` work on such notes, and all
other methods on the rows.
"""

import re
from collections.abc import Collection, Generator

from tallymq._db.steps import Rows, Statement, begin, is_readable, text
from tallymq._db.tables import is_forbidden
from tallymq._db.visibility import Unreadable, require_unfiltered
from tallymq.databases.schema import IDS_MAX, insert_or_ignore
from tallymq.proto.sagas import key_prefix
from tallymq.sagas.progress import DONE, FAILED, SKIPPED, Progress
from tallymq.sagas.protocol import Outcome, Phase, Reply, first_step_id, to_json
from tallymq.sagas.store import NOTED_MS

_SKIPPED_ENDING = re.compile(r"[0-9a-f]{12}-[0-9a-f]{46}")
"""TIME-STEP, the end of a skipped row's key."""
_NOTE = to_json({"event": SKIPPED})[1:-1]
"""The note as it stands in the JSON of `tallymq_saga.progress`, without its braces."""
_HAS_NOTE = "state = ? AND producer_group = ? AND saga_name = ? AND changed_ms >= ?"
"""Selects the sagas with a note: `store.update` has added `NOTED_MS` to their `changed_ms`."""


class CallbackRows:
    """The rows of one kind of saga. A callback is named by the final state that it is for."""

    def __init__(self, group: str, name: str) -> None:
        self._group = group
        self._name = name
        self.prefix = f"saga-{key_prefix(f'{group} {name}')}-"
        """Begins the key of each row."""

    def registered(self, dialect: str) -> Generator[Statement, Rows, set[str] | None]:
        """Return the callbacks that some process has, or None if the table cannot be read."""
        if not (yield from is_readable(dialect, "tallymq_barrier")):
            return None
        sql = "SELECT state FROM tallymq_barrier WHERE step_id IN (?, ?)"
        try:
            yield from require_unfiltered(dialect, "tallymq_barrier")
            found = yield Statement(sql, [self.prefix + DONE, self.prefix + FAILED])
        except Unreadable:
            return None
        except Exception as error:
            # MySQL's catalog lists a table on which the user has any right.
            if dialect == "mysql" and is_forbidden(error):
                return None
            raise
        return {text(row[0]) for row in found.rows}

    def register(self, dialect: str, states: Collection[str]) -> Generator[Statement, Rows, set[str] | None]:
        """Register callbacks, outside a transaction. Return the same as `registered`."""
        found = yield from self.registered(dialect)
        if found is None or found.issuperset(states):
            return found
        if not (yield from _is_writable(dialect)):
            return found
        yield from begin(dialect)
        for state in sorted(states):
            yield self._insert(dialect, self.prefix + state, state)
        yield Statement("COMMIT")
        return found.union(states)

    def skipped_key(self, state: str, time_ms: int) -> str:
        """Return a text that sorts just before the keys of the callbacks that were skipped at this time."""
        return f"{self.prefix}{state}-{first_step_id(time_ms)}"

    def skip(self, dialect: str, state: str, step: str, now_ms: int) -> Generator[Statement, Rows, bool]:
        """Record that the saga with this first step ends without its callback. Return False if the role may not."""
        if not (yield from _is_writable(dialect)):
            return False
        yield self._insert(dialect, f"{self.skipped_key(state, now_ms)}-{step}", state)
        return True

    def skipped(self, states: Collection[str]) -> Generator[Statement, Rows, list[Reply]]:
        """Return the requests that run the oldest skipped callbacks."""
        keys: list[str] = []
        sql = "SELECT step_id FROM tallymq_barrier WHERE step_id > ? AND step_id < ? ORDER BY step_id LIMIT ?"
        for state in states:
            # The range begins after the registration, and "~" sorts after the "-" of every skipped row.
            found = yield Statement(sql, [self.prefix + state, f"{self.prefix}{state}~", IDS_MAX])
            keys += [text(row[0]) for row in found.rows]
        # A request is a reply for the saga's first step, which ends the key. Its detail names the row for `take`.
        return [Reply(key.rpartition("-")[2], Phase.ACTION, Outcome.RETRY, key) for key in keys]

    def noted(self, states: Collection[str]) -> Generator[Statement, Rows, list[Reply]]:
        """Return the requests for the oldest sagas whose timelines note a skipped callback."""
        sagas: list[Progress] = []
        sql = f"SELECT progress FROM tallymq_saga WHERE {_HAS_NOTE} ORDER BY changed_ms LIMIT ?"  # noqa: S608 - a constant
        for state in states:
            found = yield Statement(sql, [state, self._group, self._name, NOTED_MS, IDS_MAX])
            sagas += [Progress.loads(text(row[0])) for row in found.rows]
        return [Reply(each.step_ids[0], Phase.ACTION, Outcome.RETRY, SKIPPED) for each in sagas]

    def forget_noted(self, dialect: str, state: str) -> Generator[Statement, Rows, int]:
        """Cancel those notes, outside a transaction. Return how many there were."""
        sql = (
            f"UPDATE tallymq_saga SET progress = REPLACE(progress, ?, ?), changed_ms = changed_ms - ? WHERE {_HAS_NOTE}"  # noqa: S608 - a constant
        )
        forgotten = _NOTE.replace(SKIPPED, "callback forgotten")
        yield from begin(dialect)
        changed = yield Statement(sql, [_NOTE, forgotten, NOTED_MS, state, self._group, self._name, NOTED_MS])
        yield Statement("COMMIT")
        return changed.count

    def is_request(self, reply: Reply) -> bool:
        """Return whether a reply is one of `skipped`."""
        if reply.outcome is not Outcome.RETRY or not isinstance(key := reply.detail, str):
            return False
        endings = (key.removeprefix(f"{self.prefix}{state}-") for state in (DONE, FAILED))
        return key.endswith(reply.step) and any(map(_SKIPPED_ENDING.fullmatch, endings))

    def take(self, request: Reply) -> Generator[Statement, Rows, bool]:
        """Delete a request's row. Return False if an earlier request did."""
        return (yield Statement("DELETE FROM tallymq_barrier WHERE step_id = ?", [request.detail])).count == 1

    def _insert(self, dialect: str, key: str, state: str) -> Statement:
        verb, ending = insert_or_ignore(dialect, "tallymq_barrier")
        sql = f"{verb} tallymq_barrier (step_id, consumer_group, state, detail) VALUES (?, ?, ?, ?){ending}"
        return Statement(sql, [key, self._group, state, self._name])


def _is_writable(dialect: str) -> Generator[Statement, Rows, bool]:
    """Return whether the role may insert and delete the rows. An open transaction stays usable."""
    if dialect == "postgresql":
        may = "has_table_privilege('tallymq_barrier', ?)"
        return bool((yield Statement(f"SELECT 1 WHERE {may} AND {may}", ["INSERT", "DELETE"])).rows)
    if dialect == "mysql":
        try:
            # REPLACE needs both rights, and EXPLAIN does not run it.
            yield Statement("EXPLAIN REPLACE INTO tallymq_barrier (step_id, state) VALUES ('', '')")
        except Exception as error:
            if not is_forbidden(error):
                raise
            return False
    return True
