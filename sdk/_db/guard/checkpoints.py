"""Checkpoints: the savepoints that the guard sets in place of the application's commits."""

import contextlib
import itertools
from collections.abc import Callable

from tallymq._base.flows import Flow
from tallymq._db.steps import Statement

PREFIX = "tallymq_commit_"

_numbers = itertools.count(1)


class Checkpoints:
    """Keeps the latest checkpoint of a transaction. An ORM's adapter extends it, to keep the ORM's state in step."""

    def __init__(self, dialect: str, execute: Callable[[Statement], object]) -> None:
        self._dialect = dialect
        self._execute = execute
        self.name = ""
        """The name of the checkpoint's savepoint, or "" if there is no checkpoint. No name is used twice, so a rollback
        to a checkpoint that no longer exists fails.
        """
        self._is_innermost = False
        """Whether the checkpoint can be released without also releasing a savepoint of the application."""

    @property
    def is_set(self) -> bool:
        """Whether there is a checkpoint to go back to."""
        return bool(self.name)

    @property
    def has_unflushed(self) -> bool:
        """Whether an ORM holds changes that it has not written."""
        return False

    def next_name(self) -> str:
        """Return a name for a new checkpoint."""
        return f"{PREFIX}{next(_numbers)}"

    def adopt(self, name: str) -> None:
        """Make a savepoint that has just been set the checkpoint."""
        self.name = name
        self._is_innermost = True

    def note_savepoint(self, name: str) -> None:
        """Record that a statement sets, releases or rolls back a savepoint."""
        if not name.startswith(PREFIX):
            self._is_innermost = False

    def flush(self, *, is_repeat: bool = False) -> Flow[None]:
        """Do what an ORM does before it commits.

        `is_repeat` is for the client's commit, if the application has written nothing since its own last commit.
        """
        yield None

    def prepare_real_commit(self) -> None:
        """Keep the real commit from repeating what `flush` has done."""

    def set(self) -> Flow[None]:
        """Set a new checkpoint at the current point of the transaction, in place of the previous one."""
        yield from self.release()
        name = self.next_name()
        yield self._execute(Statement(f"SAVEPOINT {name}"))
        self.adopt(name)

    def release(self) -> Flow[None]:
        """Release the checkpoint if that is possible. PostgreSQL holds a lock for each savepoint that stays open."""
        if self.name and self._is_innermost:
            yield self._execute(Statement(f"RELEASE SAVEPOINT {self.name}"))
        self.forget()

    def forget(self) -> None:
        """Forget the checkpoint without releasing its savepoint. No rollback will return to it."""
        self.name = ""

    def restore(self) -> Flow[None]:
        """Undo what was done since the checkpoint."""
        yield self._execute(Statement(f"ROLLBACK TO SAVEPOINT {self.name}"))
        self._is_innermost = True

    def restart(self) -> Flow[None]:
        """Roll the whole transaction back and begin another. This serves a rollback when there is no checkpoint."""
        if self._dialect != "sqlite":
            yield self._execute(Statement("ROLLBACK AND CHAIN"))
            return
        # SQLite may have rolled back by itself. After any other error, BEGIN fails too.
        with contextlib.suppress(Exception):
            yield self._execute(Statement("ROLLBACK"))
        yield self._execute(Statement("BEGIN IMMEDIATE"))
