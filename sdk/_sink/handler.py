"""Applies a batch of messages, and decides what a failure means for them."""

import time
from contextlib import closing
from dataclasses import replace
from itertools import groupby
from operator import attrgetter
from typing import Any, NamedTuple

import xxhash

from tallymq._consume.group_commit import SERIAL_S
from tallymq._consume.inbox_outage import NotReady
from tallymq._db import errors
from tallymq._sink.catalogs import ALTERED
from tallymq._sink.drivers import Driver, is_bad_data
from tallymq._sink.readings import Reader, ValueOptions
from tallymq._sink.refusals import (
    cause_without_values,
    is_integer_overflow,
    is_unparsable,
    lacks_other_row,
    refusal_reason,
)
from tallymq._sink.session import ClockChange, NeedsUtc, Session
from tallymq._sink.targets import Plan, Target
from tallymq._sink.templates import Template
from tallymq.exceptions import ConfigurationError, Unavailable
from tallymq.types import Message, Reject

_MYSQL_ALTERED = {1412, 1684}
"""A table was rebuilt since the transaction began, or its columns cannot be read because of concurrent DDL."""


class NotApplied(Exception):
    """The attempt fails, and the group's retry policy applies. Unlike the reason, `cause` quotes no value."""

    def __init__(self, reason: str, cause: str) -> None:
        super().__init__(reason)
        self.cause = cause


class _Refused(Exception):
    """The database has refused the values of a statement."""

    def __init__(self, reason: str, error: Exception) -> None:
        super().__init__(reason)
        self.error = error


def logged_cause(error: BaseException) -> str:
    """Return what the log says about a failed attempt."""
    return f"NotApplied: {error.cause}" if isinstance(error, NotApplied) else cause_without_values(error)


class Sink:
    """Shared by the workers. With `retries`, a message that the database refuses is not a dead letter at once."""

    def __init__(
        self,
        driver: Driver,
        target: Target,
        group: str,
        expected_rows: int | None = None,
        *,
        retries: bool = False,
        options: ValueOptions | None = None,
    ) -> None:
        self._driver = driver
        self._target = target
        self.work = target.work
        self._expected_rows = expected_rows
        self._options = options or ValueOptions()
        self._logged: set[tuple[str, str]] = set()
        self._retries = retries
        self._lock = xxhash.xxh64_intdigest(f"tallymq sink {group}".encode()) >> 1
        self._serial_until = 0.0

    def problem(self) -> str:
        """Return why no message could be applied now, or an empty string. It opens a connection."""
        try:
            with closing(self._driver.source.open_own()) as db:
                self._driver.begin_check(db)
                self._target.check(db)
        except ConfigurationError as error:
            return f"{error.message} {error.hint}"
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            return errors.first_line(error)
        return ""

    def check_options(self) -> None:
        """Raise ConfigurationError if an option names an unused field. Raises Unavailable."""
        try:
            with closing(self._driver.source.open_own()) as db:
                self._driver.begin_check(db)
                plan = self._target.plan(db)
        except Exception as error:  # noqa: BLE001 - each driver has its own errors
            raise Unavailable(f"The columns' types cannot be read: {cause_without_values(error)}") from None
        for option, keys in (("--time-unit", set(self._options.units) - {""}), ("--base64", self._options.base64)):
            if unused := sorted(key for key in keys if not plan.reads(key)):
                used = ", ".join(sorted({each.field.name for each in plan.parameters}))
                hint = f"Repeat the option for each field. The sink uses {used or 'none'}."
                raise ConfigurationError(f"{option}: the sink uses no field {unused[0]!r}.", hint=hint)

    def apply(self, messages: list[Message], db: Any) -> None:
        """Run the statements of the messages, in order. If it raises, the consumer splits the batch."""
        try:
            counts = self._run(messages, db)
        except Reject, NotApplied, NotReady:
            raise
        except Exception as error:
            if errors.is_conflict(error):
                # Batches that share rows would deadlock again, and PostgreSQL takes a second to notice.
                self._serial_until = time.monotonic() + SERIAL_S
                raise
            if not errors.codes(error).isdisjoint(_MYSQL_ALTERED):
                raise NotReady(ALTERED) from None
            if problem := self.problem():
                raise NotReady(problem) from None
            # The inbox must see a read-only error, since it then discards the connection of a demoted server.
            cause = error if errors.is_read_only(error) else None
            raise NotApplied(f"statement failed: {errors.first_line(error)}", cause_without_values(error)) from cause
        if wrong := counts - {self._expected_rows}:
            reason = f"wrong row count: {min(wrong)}, expected {self._expected_rows}"
            raise NotApplied(reason, cause=reason) if self._retries else Reject(reason)

    def _run(self, messages: list[Message], db: Any) -> set[int]:
        self._driver.begin(db, self._lock, is_exclusive=time.monotonic() < self._serial_until)
        plan = self._target.plan(db)
        session = Session(self._driver.dialect, db)
        if (
            self._options.zone
            and self._options.reading != "database"
            and any(each.selects_zone for each in plan.parameters)
        ):
            session.set_zone(str(self._options.zone))
        reader = Reader(self._options, session, self._logged)
        try:
            counts = self._execute([step for each in messages for step in _steps(plan, each, reader)], db)
        except _Refused as refused:
            self._confirm(plan, db)
            if self._retries:
                raise NotApplied(str(refused), cause_without_values(refused.error)) from None
            advice = ". If the other row's message may come later, use --retry"
            raise Reject(f"{refused}{advice if lacks_other_row(refused.error) else ''}") from None
        self._confirm(plan, db)
        return counts

    def _execute(self, steps: list[_Step], db: Any) -> set[int]:
        counts: set[int] = set()
        for (session, template), same in groupby(steps, attrgetter("session", "template")):
            rows = [each.values for each in same]
            try:
                with session.activated():
                    counts.update(self._driver.run(db, template, rows, counts=self._expected_rows is not None))
            except Exception as error:
                if template.unusable and is_integer_overflow(error):
                    raise Reject(template.unusable.reason) from None
                if not is_bad_data(error) and not is_unparsable(error):
                    raise
                raise _Refused(refusal_reason(error, template, rows[0]), error) from None
        return counts

    def _confirm(self, plan: Plan, db: Any) -> None:
        """Have the batch run again if a table changed between the reading of its types and the statements' locks."""
        if not self._driver.keeps_types and self._target.plan(db) != plan:
            raise NotReady(ALTERED)


class _Step(NamedTuple):
    """A statement with the values of one message, and the session for which they were converted."""

    session: Session
    template: Template
    values: list[object]


def _steps(plan: Plan, message: Message, reader: Reader) -> list[_Step]:
    try:
        return [_Step(reader.session, *each) for each in plan.bind(message, reader)]
    except ClockChange:
        return _steps(plan, message, replace(reader, session=reader.session.at_present_offset))
    except NeedsUtc:
        return _steps(plan, message, replace(reader, session=reader.session.in_utc))
