"""The SQL that tells the processes of a starter about each other's callbacks.

A *registration* says that some process has a callback, so no other may end a saga in its place. Before the first
registration, a saga without callbacks looks like one whose worker has yet to start. It ends, and leaves a *skipped*
row, from which a later worker runs the callback.

Both are rows of `tallymq_barrier`, which is created together with `tallymq_saga`, so they need no migration. Their keys
sort after every step.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Generator

from tallymq._db.steps import Plain, Rows, Statement, begin, is_readable, text
from tallymq.databases.schema import IDS_MAX, INSERT_OR_IGNORE
from tallymq.sagas.progress import DONE, FAILED
from tallymq.sagas.protocol import Outcome, Phase, Reply, first_step_id, key_prefix

_SKIPPED_ENDING = re.compile(r"[0-9a-f]{12}-[0-9a-f]{46}")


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
        return {text(row[0]) for row in (yield Statement(sql, [self.prefix + DONE, self.prefix + FAILED])).rows}

    def register(self, dialect: str, states: Collection[str]) -> Generator[Statement, Rows, set[str] | None]:
        """Register callbacks, outside a transaction. Return the same as `registered`."""
        found = yield from self.registered(dialect)
        if found is None or found.issuperset(states):
            return found
        yield from begin(dialect)
        for state in sorted(states):
            yield self._insert(dialect, self.prefix + state, state)
        yield Statement("COMMIT")
        return found.union(states)

    def skipped_key(self, state: str, time_ms: int) -> str:
        """Return a text that sorts just before the keys of the callbacks that were skipped at this time."""
        return f"{self.prefix}{state}-{first_step_id(time_ms)}"

    def skip(self, dialect: str, state: str, step: str, now_ms: int) -> Plain:
        """Record that the saga with this first step ends without its callback."""
        yield self._insert(dialect, f"{self.skipped_key(state, now_ms)}-{step}", state)

    def skipped(self, states: Collection[str]) -> Generator[Statement, Rows, list[Reply]]:
        """Return the requests that run the oldest skipped callbacks."""
        keys: list[str] = []
        sql = "SELECT step_id FROM tallymq_barrier WHERE step_id > ? AND step_id < ? ORDER BY step_id LIMIT ?"
        for state in states:
            found = yield Statement(sql, [self.prefix + state, f"{self.prefix}{state}~", IDS_MAX])
            keys += [text(row[0]) for row in found.rows]
        return [Reply(key.rpartition("-")[2], Phase.ACTION, Outcome.RETRY, key) for key in keys]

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
        verb, ending = INSERT_OR_IGNORE[dialect]
        sql = f"{verb} tallymq_barrier (step_id, consumer_group, state, detail) VALUES (?, ?, ?, ?){ending}"
        return Statement(sql, [key, self._group, state, self._name])
