"""Applies what RocketMQ's senders and checkers say about a transaction, on either of their protocols."""

from typing import NamedTuple

import structlog

from tallymq.proto.broker_logic.errors import Error, Refused, clipped
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.forwarding.broker import ForwardingBroker
from tallymq.service.core.simple.errors import hints
from tallymq.service.core.simple.produce import Producer
from tallymq.service.core.simple.records import message_id
from tallymq.service.core.simple.tokens import Tokens
from tallymq.service.core.transactions.rollback_holds import RollbackHolds

LOGGED_BYTES_MAX = 255

log = structlog.get_logger("tallymq.service.core.simple.reserved_decisions")


class Verdict(NamedTuple):
    """`commit` is None for UNKNOWN. `message` is the client's id of the message."""

    commit: bool | None
    is_from_check: bool
    message: str


class ReservedDecisions:
    """The decisions that reach one server."""

    def __init__(self, forwarding: ForwardingBroker, tokens: Tokens, producer: Producer) -> None:
        self._forwarding = forwarding
        self._tokens = tokens
        self._producer = producer

    async def decide(self, principal: Principal, transaction_id: str, verdict: Verdict) -> None:
        """Commit or roll back, unless the verdict is UNKNOWN or a rollback that is held back. Raises Refused."""
        if verdict.commit or await self._rolls_back(principal, transaction_id, verdict):
            try:
                with hints():
                    await self._producer.decide(principal, transaction_id, commit=bool(verdict.commit))
            except Refused as error:
                self._report(error, transaction_id, verdict)
                raise

    def report_rejected_commit(self, group: str, verdict: Verdict, **details: str) -> None:
        """Raise the alarm for a local transaction that has committed, while its message may never be delivered."""
        self._forwarding.metrics.commits_rejected.inc()
        message = clipped(verdict.message, LOGGED_BYTES_MAX)
        log.error("a RocketMQ producer's commit was rejected", group=group, message_id=message, **details)

    async def _rolls_back(self, principal: Principal, transaction_id: str, verdict: Verdict) -> bool:
        group, handle = self._tokens.transaction(transaction_id)
        if verdict.commit is None:
            return False
        if not verdict.is_from_check:
            return True
        return not await self._forwarding.leader(handle.shard)(RollbackHolds.hold_rollback, principal, group, handle)

    def _report(self, error: Refused, transaction_id: str, verdict: Verdict) -> None:
        if error.name not in (Error.ALREADY_COMMITTED, Error.ALREADY_ROLLED_BACK, Error.HANDLE_EXPIRED):
            return
        group, handle = self._tokens.transaction(transaction_id)
        details = {"transaction": message_id(handle.instance, handle.sequence, handle.record), "error": error.name}
        if verdict.commit:
            self.report_rejected_commit(group, verdict, **details)
        else:
            log.warning("a RocketMQ producer's rollback was rejected", group=group, **details)
