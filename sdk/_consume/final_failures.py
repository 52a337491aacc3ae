"""Tells a consumer's interceptor of a `Decline`, and of a message that is about to become a dead letter."""

import logging
from collections.abc import Awaitable, Callable

from tallymq._consume.handlers import describe_error
from tallymq._consume.inbox_outage import HandlingCancelled, NoConnection, RunAlone
from tallymq._consume.interceptor import Failed, Interceptor
from tallymq._consume.spec import ConsumerSpec
from tallymq._inbox.causes import Held
from tallymq._produce.engine import Engine
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import StaleAttempt, TallyError
from tallymq.proto import admin_pb2
from tallymq.types import Decline, Message, Postpone, Reject, Retry

log = logging.getLogger("tallymq")

CALL_S = 5.0
POLICY_KEPT_S = 5.0
"""How long the group's retry policy is trusted. An operator or another consumer may change it."""

Call = Callable[[Failed | None], Awaitable[bool]]
"""Calls the handler with the delivered message or, if a `Failed` is given, with that in its place."""
_NO_VERDICT = (HandlingCancelled, NoConnection, RunAlone, StaleAttempt, Held, Postpone)


class FinalFailures:
    """Runs the attempts of one consumer, and passes declines and final failures to its interceptor."""

    def __init__(self, engine: Engine, spec: ConsumerSpec) -> None:
        self._engine = engine
        self._spec = spec
        self._attempts_max = (spec.retry or Retry()).attempts_max
        self._policy_until = 0.0

    def attempt(self, message: Message, call: Call) -> Awaitable[bool]:
        """Make one attempt, like `call`. A recorded `Decline` is a success, and the last failure raises Reject."""
        interceptor = self._spec.interceptor
        if interceptor is None or not interceptor.concerns(message):
            return call(None)
        return self._attempt(interceptor, message, call)

    async def _attempt(self, interceptor: Interceptor, message: Message, call: Call) -> bool:
        try:
            return await self._call_or_decline(interceptor, message, call)
        except _NO_VERDICT:
            raise
        except Reject as error:
            await self._give_up(interceptor, message, str(error) or "rejected", call)
            raise
        except Exception as error:
            if message.attempt < await self._last_attempt():
                raise
            log.warning("Message %s of %s failed its last attempt", message.id, message.topic, exc_info=error)
            await self._give_up(interceptor, message, describe_error(error), call)
            raise Reject(describe_error(error)) from error

    async def _call_or_decline(self, interceptor: Interceptor, message: Message, call: Call) -> bool:
        try:
            return await call(None)
        except Decline as decline:
            if not interceptor.records_failure(message):
                raise
            reason = str(decline) or "declined"
        return await call(Failed.of(message, reason))

    async def _give_up(self, interceptor: Interceptor, message: Message, reason: str, call: Call) -> None:
        report = interceptor.report(message, reason)
        if interceptor.records_failure(message):
            try:
                await call(Failed.of(message, reason))
            except _NO_VERDICT:
                raise
            except Exception as error:  # noqa: BLE001 - the handler's own error matters more
                log.warning("The failure of message %s cannot be recorded: %s", message.id, describe_error(error))
            else:
                return
        if report is not None:
            try:
                await self._engine.publish(report, CALL_S)
            except TallyError as error:
                log.warning("The failure of message %s cannot be reported to %s: %s", message.id, report.topic, error)

    async def _last_attempt(self) -> int:
        """Return the group's `attempts_max` on the topic; if the broker does not tell, the last known value."""
        if self._engine.loop.time() >= self._policy_until:
            request = admin_pb2.GetGroupRequest(name=self._spec.group)
            try:
                group = (
                    await self._engine.cluster.call(ADMIN + "GetGroup", request, admin_pb2.GetGroupReply, CALL_S)
                ).group
            except TallyError as error:
                log.info("The retry policy of group %s is unknown: %s", self._spec.group, error)
            else:
                default = group.default_settings if group.topic_settings else group.settings
                own = (each.settings for each in group.topic_settings if each.topic == self._spec.topic)
                self._attempts_max = next(own, default).attempts_max or Retry().attempts_max
            self._policy_until = self._engine.loop.time() + POLICY_KEPT_S
        return self._attempts_max
