"""Checks the application's SQL on its way to the database: a statement passes, is replaced, or is refused."""

import functools
import logging
from collections.abc import Callable
from typing import Any, NamedTuple

from tallymq._base.call_sites import call_site
from tallymq._base.flows import Flow
from tallymq._db.guard import control
from tallymq._db.guard.checkpoints import PREFIX
from tallymq._db.guard.commit_effects import CommitEffects
from tallymq._db.guard.control import COMMITS, ENDINGS, Kind, Part
from tallymq._db.guard.link import Link
from tallymq._db.guard.messages import Messages
from tallymq._db.guard.transaction import Transaction
from tallymq._db.steps import Statement, number

_SETTING_STAYS = (
    "%s:%d runs with a local setting that the last commit could not end, because set_config() computed its name or its "
    "scope. Give both as literals or as parameters"
)
_CLEANUPS = {Kind.ROLLBACK, Kind.ROLLBACK_TO, Kind.RELEASE}


class Checked(NamedTuple):
    """A text of SQL that the guard has allowed, with any COMMIT or ROLLBACK replaced."""

    sql: Any
    parts: list[Part]
    """The statements of `sql`."""
    from_commit: tuple[Part, ...] = ()
    """If a savepoint replaces a COMMIT, that savepoint and the statements after it. They are recorded only once the
    whole text has succeeded.
    """


class Statements:
    """Translates SQL into the steps of a `Transaction`. It has no state of its own.

    A hook that wraps the driver's call uses `send`. A listener calls `check`, and then `succeeded` or `failed`.
    """

    def __init__(self, link: Link, transaction: Transaction, messages: Messages, *, only_watches: bool) -> None:
        self._link = link
        self._transaction = transaction
        self._state = transaction.state
        self._messages = messages
        self._only_watches = only_watches

    def send(self, sql: Any, execute: Callable[[Any], object], parameters: object) -> Flow[Any]:
        """See `Observer.statement`."""
        checked = yield from self.check(sql, parameters)
        try:
            result = yield execute(checked.sql)
        except Exception as error:
            self._messages.savepoints.failed(checked.parts)
            self.failed(checked, error)
            raise
        self._messages.savepoints.executed(checked.parts)
        yield from self.succeeded(checked)
        return result

    def note(self, sql: object) -> Callable[[], None]:
        """See `Observer.note`."""
        parts = control.parts_of(self._link.dialect, sql)
        if not self._link.is_running_own:
            self._admit(parts)
            self.record(parts)
        return functools.partial(self._messages.savepoints.executed, parts)

    def check(self, sql: Any, parameters: object) -> Flow[Checked]:
        """Check a text of SQL, and return what to send in its place. Raises ConfigurationError."""
        found = control.readings(self._link.dialect, sql)
        parts = next(iter(found.values()))
        if self._link.is_running_own:
            return Checked(sql, parts)
        if len(found) > 1:
            with self._link.own_statements():
                answer = yield self._link.execute_ahead(Statement(control.BACKSLASH_ESCAPES[self._link.dialect]))
            parts = found[bool(number(answer.rows[0][0]))]
        self._admit(parts)
        if self._transaction.effects is not None:
            yield from self._note_effects(self._transaction.effects, parts, parameters)
        if self._only_watches or not control.ending_in(parts):
            self.record(parts)
            return Checked(sql, parts)
        is_rollback = [each.kind for each in parts] == [Kind.ROLLBACK]
        checked = self._instead_of_rollback() if is_rollback else self._instead_of_commits(parts)
        return checked if isinstance(sql, str) else checked._replace(sql=checked.sql.encode(errors="surrogateescape"))

    def failed(self, checked: Checked, error: BaseException) -> None:
        """Record the driver's error for a text."""
        self._transaction.history.failed(error)
        if len(checked.from_commit) > 1:
            self._state.refuse_imitation("A script has failed, and it is unknown whether before or after its COMMIT")

    def succeeded(self, checked: Checked) -> Flow[None]:
        """After a text of SQL has succeeded, complete the commits in it that savepoints have replaced."""
        if not checked.from_commit:
            return
        if (yield from self._transaction.imitate_effects()):
            if len(checked.from_commit) > 1:
                raise self._state.refuse_imitation(
                    "A script goes on after a COMMIT that ends SET LOCAL or empties a table"
                )
            with self._link.own_statements():
                yield self._link.execute(Statement(checked.from_commit[0].text))
        for part in checked.from_commit:
            if part.name.startswith(PREFIX):
                self._transaction.adopt_checkpoint(part.name)
            else:
                self.record([part])

    def record(self, parts: list[Part]) -> None:
        """Record statements that go to the database as they are. Raises ConfigurationError."""
        for part in parts:
            self._transaction.history.ran(part)
            if self._transaction.first_reads is not None:
                self._transaction.first_reads.note(part)
            if part.kind is Kind.PROCEDURE:
                self._transaction.require_single("A stored procedure that commits")
                self._state.has_called_procedure = True
            elif part.kind in ENDINGS:
                if not self._only_watches:
                    raise self._state.refuse(part.name)
                # After a COMMIT statement, only the database can tell whether the messages can still follow.
                self._state.has_ended |= part.kind is Kind.ROLLBACK
            elif part.name:
                self._transaction.checkpoints.note_savepoint(part.name)
                if self._transaction.effects is not None:
                    self._transaction.effects.settings.savepoints.executed([part])

    def _admit(self, parts: list[Part]) -> None:
        self._transaction.history.is_idle = False
        if self._only_watches:
            self._transaction.poll()
        elif parts[0].kind not in _CLEANUPS:
            self._transaction.require_usable()

    def _note_effects(self, effects: CommitEffects, parts: list[Part], parameters: object) -> Flow[None]:
        with self._link.own_statements():
            only_sets = yield from effects.note(parts, parameters)
        if only_sets:
            return
        if effects.unknown:
            raise self._state.refuse_imitation(next(iter(effects.unknown.values())))
        if effects.settings.outlasts_commit:
            self._transaction.require_single("A commit that ends a local setting")
            call_site().log_once(logging.WARNING, _SETTING_STAYS)

    def _instead_of_commits(self, parts: list[Part]) -> Checked:
        """Put a savepoint in the place of each COMMIT, and of each BEGIN that commits."""
        if refused := control.ending_in([each for each in parts if each.kind not in COMMITS]):
            raise self._state.refuse(refused)
        sent: list[Part] = []
        from_commit: list[Part] = []
        for part in parts:
            if part.kind in COMMITS:
                name = self._transaction.checkpoints.next_name()
                sent.append(Part(Kind.SAVEPOINT, name, f" SAVEPOINT {name}{';' * (len(parts) > 1)}"))
            else:
                sent.append(part)
            if part.kind is Kind.BEGIN and len(sent) == 1:
                # This BEGIN is the first statement, so nothing before it can fail. Its checkpoint counts at once, and a
                # rollback after a later failure goes back to it.
                self._transaction.adopt_checkpoint(sent[0].name)
            elif from_commit or part.kind in COMMITS:
                from_commit.append(sent[-1])
            if part.kind not in COMMITS and (not from_commit or part.kind is Kind.PROCEDURE):
                self.record([part])
        return Checked("".join(each.text for each in sent), sent, tuple(from_commit))

    def _instead_of_rollback(self) -> Checked:
        sql = self._transaction.replace_rollback()
        return Checked(sql, control.parts_of(self._link.dialect, sql))
