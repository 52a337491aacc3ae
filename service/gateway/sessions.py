"""Check sessions of a gateway's clients. A node holds each on the client's behalf and passes its checks on.

The held session ends with the link. If the node goes away, the gateway asks another one and the client's stream stays
open. Checks and answers that are lost on the way cost time only, because checks repeat until they are answered.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count

from tallymq.proto.broker_logic.model import Check, SessionOptions
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.broker import Broker
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.codec import Signature
from tallymq.service.core.forwarding.router import TRANSIENT
from tallymq.service.core.forwarding.rpc import Rpc, Unreachable
from tallymq.service.core.shares.pool import Shares
from tallymq.service.core.tasks import Tasks
from tallymq.service.core.transactions.sessions import CHECKS_MAX, Session, check_options

HOLD, ANSWER, DISMISS, CHECK = "gateway.hold_session", "gateway.answer_check", "gateway.dismiss_check", "gateway.check"
MOVE_PAUSE_S = 0.05


class HeldSessions:
    """The node's end, for one gateway. `sessions_max` limits the sessions that it holds."""

    def __init__(self, broker: Broker, rpc: Rpc, peer: str, sessions_max: int) -> None:
        self._broker = broker
        self._rpc = rpc
        self._peer = peer
        self._shares = Shares(sessions_max, "sessions of this gateway", Error.TOO_MANY_STREAMS)
        self._sessions: dict[int, Session] = {}

    async def hold(self, principal: Principal, hold: int, options: SessionOptions) -> None:
        """Hold a session under the number `hold` until cancelled. Raises Refused, also when the node drains."""
        if hold in self._sessions:
            raise Refused(Error.TOO_MANY_STREAMS, f"this gateway already has session {hold}")
        draining = self._broker.draining
        with (
            self._shares.hold(principal.name),
            draining.call(),
            self._broker.check_session(principal, options) as session,
            Tasks() as tasks,
        ):
            self._sessions[hold] = session
            try:
                send = partial(self._rpc.call, self._peer, CHECK, CHECK_SIGNATURE, hold)
                await tasks.until_first(draining, tasks.start(session.send_checks(send)))
                raise Refused(Error.SHUTTING_DOWN)
            finally:
                del self._sessions[hold]

    async def answer(self, hold: int, number: int, commit: int, roll_back: int) -> None:
        """Take the answer to a check, unless its session has ended. Raises Refused."""
        if hold in self._sessions:
            self._sessions[hold].answered(number, commit, roll_back)

    async def dismiss(self, hold: int, number: int) -> None:
        """Free the slot of a check that the client will not answer."""
        if hold in self._sessions:
            self._sessions[hold].dismiss(number)


class _ClientSession(Session):
    """A session that a node holds for as long as its checks are being sent."""

    def __init__(
        self, options: SessionOptions, principal: str, gateway: str, hold: Callable[[Session], Awaitable[None]]
    ) -> None:
        # The node applies its own, lower limit on unanswered checks.
        super().__init__(options, principal, gateway, CHECKS_MAX)
        self._hold = hold

    async def send_checks(self, send: Callable[[Check], Awaitable[None]]) -> None:
        """Pass checks to `send` until cancelled. Raises Refused, also if no node will hold the session."""
        loops = [asyncio.ensure_future(super().send_checks(send)), asyncio.ensure_future(self._hold(self))]
        try:
            await asyncio.gather(*loops)
        finally:
            for loop in loops:
                loop.cancel()
            # A front may end its stream only after the write in progress has ended.
            await asyncio.wait(loops)


class ClientSessions:
    """The gateway's end."""

    def __init__(self, gateway: str, rpc: Rpc) -> None:
        self.count = 0
        self._gateway = gateway
        self._rpc = rpc
        self._numbers = count()
        self._holds: dict[tuple[str, int], Session] = {}
        self._replies = Tasks()
        rpc.register(CHECK, CHECK_SIGNATURE, self._on_check)

    @contextmanager
    def open(self, principal: Principal, options: SessionOptions) -> Iterator[Session]:
        """As `Broker.check_session`. The node authorizes the session, so a rejection comes from `send_checks`."""
        check_options(options)
        session = _ClientSession(options, principal.name, self._gateway, partial(self._keep_held, principal, options))
        self.count += 1
        try:
            yield session
        finally:
            self.count -= 1
            session.close()

    async def _keep_held(self, principal: Principal, options: SessionOptions, session: Session) -> None:
        while peers := self._rpc.peers():
            hold = next(self._numbers)
            node = peers[hold % len(peers)]
            self._holds[node, hold] = session
            try:
                await self._rpc.call(node, HOLD, HOLD_SIGNATURE, principal, hold, options)
            except Refused as error:
                if error.name not in TRANSIENT and not isinstance(error, Unreachable):
                    raise
            finally:
                del self._holds[node, hold]
            await asyncio.sleep(MOVE_PAUSE_S)
        raise Refused(Error.NOT_LEADER, "this gateway has no link to any node")

    async def _on_check(self, node: str, /, hold: int, check: Check) -> None:
        def reply(method: str, signature: Signature, *bits: int) -> asyncio.Future[None]:
            return self._replies.start(self._reply(node, method, signature, hold, check.number, *bits))

        def dismiss() -> None:
            reply(DISMISS, DISMISS_SIGNATURE)

        if session := self._holds.get((node, hold)):
            # The node has its own timeout, and sees the session end.
            session.enqueue(check, check.in_doubt, partial(reply, ANSWER, ANSWER_SIGNATURE), lambda _: None, dismiss)

    async def _reply(self, node: str, method: str, signature: Signature, *arguments: int) -> None:
        with suppress(Refused):
            await self._rpc.call(node, method, signature, *arguments)


async def _check(hold: int, check: Check) -> None:
    """The signature of a node's call that passes a check to a gateway."""


HOLD_SIGNATURE, ANSWER_SIGNATURE = Signature(HeldSessions.hold), Signature(HeldSessions.answer)
DISMISS_SIGNATURE, CHECK_SIGNATURE = Signature(HeldSessions.dismiss), Signature(_check)
