"""The SQL of `tallymq_barrier`, in a participant's database: one row for each step, written with the step's effect.

    no row --action--> done --compensation--> compensated
       |                 '----confirmation--> confirmed
       |--declined action--> declined
       '--compensation--> compensated

A handler runs only on the way into or out of `done`. So a compensation that overtakes its action has nothing to undo,
an action after its compensation finds the row taken, and a repeat finds the row moved on.

A command that proves that the action was done never inserts a row. If it finds none, the database has lost the row.
"""

import hashlib
import json
from collections.abc import Generator
from typing import NamedTuple

from tallymq._db.keys import require_duplicates
from tallymq._db.steps import Plain, Rows, Statement, text
from tallymq._db.visibility import Unreadable, may_have_rows, require_unfiltered
from tallymq._inbox.locking import Locking
from tallymq.databases.schema import insert_or_ignore
from tallymq.sagas.protocol import Command, Outcome, Phase, Reply, to_json
from tallymq.types import Reject

TARGETS = {Phase.ACTION: Outcome.DONE, Phase.COMPENSATION: Outcome.COMPENSATED, Phase.CONFIRMATION: Outcome.CONFIRMED}
"""The state that a handler leaves."""


class Entered(NamedTuple):
    """What a command has found at its barrier."""

    runs_handler: bool
    is_new: bool
    """Whether the step had no barrier. `refuse_if_pruned` must then follow."""


def enter(dialect: str, command: Command) -> Generator[Statement, Rows, Entered]:
    """Move the barrier."""
    target = TARGETS[command.phase]
    if not _needs_barrier(command) and (yield from _insert(dialect, command, target, None)):
        return Entered(runs_handler=command.phase is Phase.ACTION, is_new=True)
    if command.phase is Phase.ACTION:
        return Entered(runs_handler=False, is_new=False)
    sql = "UPDATE tallymq_barrier SET state = ? WHERE step_id = ? AND state = ?"
    moved = yield Locking(sql, [target.value, command.step, Outcome.DONE.value])
    return Entered(runs_handler=moved.count == 1, is_new=False)


def _needs_barrier(command: Command) -> bool:
    """Return whether the saga knows that the step's action was done. A step's id ends in its position."""
    has_result = int(command.step[-2:], 16) < len(command.results)
    return command.phase is Phase.CONFIRMATION or (command.phase is Phase.COMPENSATION and has_result)


def decline(dialect: str, command: Command, reason: str) -> Generator[Statement, Rows, Entered]:
    """Record that an action will never run, unless its step has a state already."""
    is_new = yield from _insert(dialect, command, Outcome.DECLINED, to_json(reason))
    return Entered(runs_handler=False, is_new=is_new)


def _insert(dialect: str, command: Command, state: Outcome, detail: str | None) -> Generator[Statement, Rows, bool]:
    verb, ending = insert_or_ignore(dialect, "tallymq_barrier")
    sql = f"{verb} tallymq_barrier (step_id, consumer_group, topic, state, detail) VALUES (?, ?, ?, ?, ?){ending}"
    inserted = yield Locking(sql, [command.step, command.group, command.topic, state.value, detail])
    if inserted.count != 1:
        yield from require_duplicates(dialect)
    return inserted.count == 1


def refuse_if_pruned(command: Command, watermark: str) -> None:
    """Raise Reject if a step that had no barrier may have lost it to pruning."""
    if command.step < watermark:
        raise Reject(f"barrier pruned: it is unknown whether the step {command.step} has run")


def store_result(command: Command, result: object) -> Plain:
    """Keep an action's result, for the reply to a repeat."""
    yield Statement("UPDATE tallymq_barrier SET detail = ? WHERE step_id = ?", [to_json(result), command.step])


def recorded_reply(dialect: str, command: Command) -> Generator[Statement, Rows, Reply]:
    """Return the reply to a command whose handler did not run. Raises Reject."""
    # Without a lock, MySQL may read an older snapshot.
    ending = " FOR UPDATE" if dialect == "mysql" else ""
    found = yield Statement(f"SELECT state, detail FROM tallymq_barrier WHERE step_id = ?{ending}", [command.step])  # noqa: S608 - constants
    if not found.rows:
        yield from require_unfiltered(dialect, "tallymq_barrier")
        refuse_if_pruned(command, (yield from read_watermark(dialect, command.group)))
        raise Reject(
            f"barrier missing: the action was done, but tallymq_barrier has no row with step_id {command.step}. "
            f"If the step has moved, copy the rows of consumer_group {command.group} from its old database. "
            "After a restore, repair the action's topic. Then retry the saga, or redrive this command"
        )
    state, detail = found.rows[0]
    return Reply(
        command.step, command.phase, Outcome(text(state)), None if detail is None else json.loads(text(detail))
    )


def watermark_id(group: str) -> str:
    """Return the key of the row that says how far a group's barriers were pruned. It sorts after every step."""
    return "pruned-" + hashlib.sha256(group.encode()).hexdigest()[:32]


def read_watermark(dialect: str, group: str) -> Generator[Statement, Rows, str]:
    """Return the text before which the group's step ids may have been pruned. Raises Unreadable."""
    found = yield Statement("SELECT state FROM tallymq_barrier WHERE step_id = ?", [watermark_id(group)])
    if found.rows:
        return text(found.rows[0][0])
    try:
        yield from require_unfiltered(dialect, "tallymq_barrier")
    except Unreadable:
        # A pruner stores a horizon before any watermark.
        horizon = Statement("SELECT 1 FROM tallymq_pruned WHERE consumer_group = ? LIMIT 1", [group])
        if (yield from may_have_rows(dialect, "tallymq_pruned")) and (yield horizon).rows:
            raise
    return ""
