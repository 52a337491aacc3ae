"""Applies a batch of messages, and decides what a failure means for them."""

from __future__ import annotations

import time
from contextlib import closing, nullcontext
from dataclasses import replace
from datetime import UTC
from itertools import groupby
from operator import itemgetter
from typing import Any

import xxhash

from tallymq._consume.group_commit import SERIAL_S
from tallymq._consume.inbox_outage import NotReady
from tallymq._db import errors
from tallymq.exceptions import ConfigurationError
from tallymq.sink.catalogs import ALTERED
from tallymq.sink.drivers import Driver, is_bad_data
from tallymq.sink.refusals import is_unparsable, refusal_reason
from tallymq.sink.targets import Plan, Target
from tallymq.sink.times import TimeOptions
from tallymq.types import Message, Reject

_MYSQL_ALTERED = {1412, 1684}
"""A table was rebuilt since the transaction began, or its columns cannot be read because of concurrent DDL."""


class NotApplied(Exception):
    """The attempt fails, and the group's retry policy applies."""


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
        times: TimeOptions | None = None,
    ) -> None:
        self._driver = driver
        self._target = target
        self.work = target.work
        self._expected_rows = expected_rows
        self._times = times or TimeOptions()
        self._refusal = NotApplied if retries else Reject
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

    def apply(self, messages: list[Message], db: Any) -> None:
        """Run the statements of the messages, in order. If it raises, the consumer calls it again for each alone."""
        try:
            counts = self._run(messages, db)
        except (Reject, NotApplied, NotReady):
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
            raise NotApplied(f"statement failed: {errors.first_line(error)}") from None
        if wrong := counts - {self._expected_rows}:
            raise self._refusal(f"wrong row count: {min(wrong)}, expected {self._expected_rows}")

    def _run(self, messages: list[Message], db: Any) -> set[int]:
        self._driver.begin(db, self._lock, is_exclusive=time.monotonic() < self._serial_until)
        plan, zone = self._target.plan(db), self._times.zone or UTC
        with self._driver.known_zone(db, zone) if plan.uses_session_zone else nullcontext(UTC) as session_zone:
            times = replace(self._times, session_zone=session_zone)
            bound = [each for message in messages for each in plan.bind(message, times)]
            counts: set[int] = set()
            for template, same in groupby(bound, itemgetter(0)):
                rows = [values for _template, values in same]
                try:
                    counts.update(self._driver.run(db, template, rows, counts=self._expected_rows is not None))
                except Exception as error:
                    if not is_bad_data(error) and not is_unparsable(error):
                        raise
                    self._confirm(plan, db)
                    raise self._refusal(refusal_reason(error, template, rows[0])) from None
        self._confirm(plan, db)
        return counts

    def _confirm(self, plan: Plan, db: Any) -> None:
        """Have the batch run again if a table changed between the reading of its types and the statements' locks."""
        if not self._driver.keeps_types and self._target.plan(db) != plan:
            raise NotReady(ALTERED)
