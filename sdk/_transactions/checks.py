"""Answers the broker's checks. A check asks for the outcome of a transaction whose decision has not arrived.

The first rule that applies gives the answer:
    1. A transaction that is still open or owned in this process is UNKNOWN. No database is queried.
    2. A half message with the outbox header is decided by its marker row.
    3. The application's check function for the topic decides, if there is one.
    4. The marker row decides, or pg_xact_status if that is configured.

A missing marker row means a rollback only in the database that the half message's stamp names. A client of any other
database answers UNKNOWN.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Container, Mapping
from concurrent.futures import Executor
from contextlib import nullcontext
from typing import Any

from tallymq._base import tracing
from tallymq._base.callables import finish, is_async
from tallymq._base.compression import plain_body
from tallymq._base.failure_streak import FailureStreak
from tallymq._base.records import bit_positions, bits_of, message_id, readable
from tallymq._base.tasks import raise_if_cancelled
from tallymq._db.background_sql import CHECKS_LAPSE_S, BackgroundSql
from tallymq._db.identity import NO_DATABASE, Stamp, stamp_of
from tallymq._db.status import StatusSql
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.engine import Engine
from tallymq._transactions.markers import MarkerCleaner
from tallymq._transactions.stamps import Ownership
from tallymq.proto import messaging_pb2
from tallymq.proto.headers import PG_XACT_HEADER, RELAYED_HEADER, header_of
from tallymq.types import Decision, HalfMessage, utc_time

log = logging.getLogger("tallymq")

CONFIRM_S = 2.0
HELD_WARNING_ATTEMPT = 5

CheckFunction = Callable[[HalfMessage], "Decision | Awaitable[Decision]"]


class Checks:
    """Answers checks for one client. `functions` are the application's check functions, by topic."""

    def __init__(
        self,
        engine: Engine,
        background_sql: BackgroundSql | None,
        functions: Mapping[str, CheckFunction],
        executor: Executor,
        cleaner: MarkerCleaner | None,
        former: Container[Stamp],
    ) -> None:
        self._engine = engine
        self._background_sql = background_sql
        self._ownership = None if background_sql is None else Ownership(background_sql, engine.settings.group, former)
        self._functions = functions
        self._executor = executor
        self._cleaner = cleaner
        self._function_streak = FailureStreak("Answering transaction checks", CHECKS_LAPSE_S)

    def streaks(self) -> list[FailureStreak]:
        """Return the failure streaks of the check functions and of the database, which fail independently."""
        if self._background_sql is None:
            return [self._function_streak]
        return [self._function_streak, self._background_sql.streak]

    @property
    def wants_records(self) -> bool:
        """Whether checks must include the messages: check functions read them, and `Ownership` reads their stamps."""
        return bool(self._functions) or self._background_sql is not None

    def is_for_function(self, check: messaging_pb2.Check) -> bool:
        """Return whether a check function answers this check, with no database query."""
        return check.topic in self._functions and not any(
            header_of(record, RELAYED_HEADER) for record in check.records.records
        )

    async def answer(self, check: messaging_pb2.Check) -> tuple[int, int]:
        """Return the bit sets of the messages to commit and to roll back. A message in neither set is UNKNOWN.

        Never raises: a failure is logged and answered as UNKNOWN.
        """
        try:
            decisions = await self._decisions(check)
        except Exception:
            log.exception("A check of topic %s failed and will be repeated", check.topic)
            return 0, 0
        commit = sum(1 << bit for bit, decision in decisions.items() if decision is Decision.COMMIT)
        roll_back = sum(1 << bit for bit, decision in decisions.items() if decision is Decision.ROLLBACK)
        return commit, roll_back

    def confirm(self, check: messaging_pb2.Check, commit: int) -> None:
        """Follow a COMMIT answer with an explicit commit decision.

        A marker row may be deleted only after the broker has confirmed the commit. The broker replies to a decision,
        but not to the answer to a check.
        """
        if self._cleaner is None or self._background_sql is None or check.topic in self._functions or not commit:
            return
        handles = [_handle(check, bit) for bit in bit_positions(bits_of(commit))]
        # Delay the decision, so that the broker records that the check decided the transaction.
        self._engine.loop.call_later(CONFIRM_S, self._cleaner.commit_soon, handles)

    async def _decisions(self, check: messaging_pb2.Check) -> dict[int, Decision]:
        bits = bit_positions(check.in_doubt_bits)
        ids = {bit: message_id(check.instance, check.sequence, check.half.first_position + bit) for bit in bits}
        if check.attempt == HELD_WARNING_ATTEMPT:
            for each in filter(self._engine.ownerships.__contains__, ids.values()):
                log.warning("Half message %s of %s stays in doubt while this process holds it", each, check.topic)
        closed = {bit: each for bit, each in ids.items() if not self._engine.is_open(each)}
        records = dict(zip(bits, check.records.records, strict=False))
        # A check of several messages carries only the first message's topic, and a check function cannot know whether
        # the messages went to the outbox instead. So only the marker row decides a half message with the outbox header.
        of_outbox = {bit for bit in closed if bit in records and header_of(records[bit], RELAYED_HEADER)}
        others = {bit: each for bit, each in closed.items() if bit not in of_outbox}
        by_marker = await self._by_marker(check, {bit: closed[bit] for bit in of_outbox}, records)
        return by_marker | await self._decide(check, others, records)

    async def _decide(
        self, check: messaging_pb2.Check, closed: Mapping[int, str], records: Mapping[int, messaging_pb2.Record]
    ) -> dict[int, Decision]:
        function = self._functions.get(check.topic)
        if function is not None:
            return {
                bit: await self._ask_user(function, check, each, records[bit])
                for bit, each in closed.items()
                if bit in records
            }
        if isinstance(self._background_sql, StatusSql):
            headers = {each: header_of(records[bit], PG_XACT_HEADER) for bit, each in closed.items() if bit in records}
            return _decisions_of(closed, await self._background_sql.outcomes_of(headers))
        return await self._by_marker(check, closed, records)

    async def _by_marker(
        self, check: messaging_pb2.Check, closed: Mapping[int, str], records: Mapping[int, messaging_pb2.Record]
    ) -> dict[int, Decision]:
        if self._background_sql is None or self._ownership is None or isinstance(self._background_sql, StatusSql):
            return {}
        by_stamp: dict[Stamp | None, list[str]] = {}
        for bit, each in closed.items():
            by_stamp.setdefault(stamp_of(records[bit]), []).append(each)
        if by_stamp.pop(NO_DATABASE, None):
            log.info("A half message of %s waits for a client that has the topic's @check", check.topic)
        ids: list[str] = []
        for stamp, named in by_stamp.items():
            ids += named if stamp is None else await self._ownership.decidable(stamp, check.prepared_time_ms, named)
        return _decisions_of(closed, await self._background_sql.outcomes(ids))

    async def _ask_user(
        self, function: CheckFunction, check: messaging_pb2.Check, identity: str, record: messaging_pb2.Record
    ) -> Decision:
        try:
            half = self._half(check, identity, record)
            spans = tracing.active()
            with nullcontext() if spans is None else spans.processing([half], ""):
                if is_async(function):
                    decision = await finish(function(half))
                else:
                    loop = asyncio.get_running_loop()
                    decision = await finish(await loop.run_in_executor(self._executor, tracing.carried(function), half))
            raise_if_cancelled()
        except asyncio.CancelledError, GeneratorExit:
            raise
        except BaseException as error:
            # Includes SystemExit, which would stop the engine's loop.
            log.exception("The check of topic %s raised for %s; it will be asked again", check.topic, identity)
            # The text of the application's error may quote the message.
            self._function_streak.failed(RuntimeError(f"The check of {check.topic} raised {type(error).__name__}."))
            return Decision.UNKNOWN
        if not isinstance(decision, Decision):
            kind = type(decision).__name__
            log.error("The check of topic %s returned %r, which is not a Decision", check.topic, kind)
            self._function_streak.failed(TypeError(f"The check of {check.topic} returned no Decision."))
            return Decision.UNKNOWN
        self._function_streak.succeeded()
        return decision

    @staticmethod
    def _half(check: messaging_pb2.Check, identity: str, record: messaging_pb2.Record) -> HalfMessage:
        facts: Any = readable(record) | {"body": plain_body(record)}
        return HalfMessage(
            id=identity,
            topic=check.topic,
            queue=check.half.queue,
            attempt=check.attempt,
            prepared_time=utc_time(check.prepared_time_ms),
            **facts,
        )


def _decisions_of(closed: Mapping[int, str], outcomes: Mapping[str, bool]) -> dict[int, Decision]:
    return {
        bit: Decision.COMMIT if outcomes[each] else Decision.ROLLBACK
        for bit, each in closed.items()
        if each in outcomes
    }


def _handle(check: messaging_pb2.Check, bit: int) -> HalfHandle:
    half = check.half
    identity = message_id(check.instance, check.sequence, half.first_position + bit)
    return HalfHandle(identity, half.shard, half.index, half.batch, bit, check.instance, check.sequence, half.queue)
