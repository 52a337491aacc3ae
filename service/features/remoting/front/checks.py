"""Sends the checks of producer groups over their clients' connections. The answers are ordinary decisions."""

import asyncio
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import NamedTuple

from tallymq.proto.broker_logic.reserved_groups import REMOTING_SUFFIX
from tallymq.proto.broker_logic.rocketmq_properties import ID
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.model import TransactionCheck
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.remoting.front.call import Call
from tallymq.service.features.remoting.front.client import Client
from tallymq.service.features.remoting.front.codes import Code
from tallymq.service.features.remoting.front.frames import GO
from tallymq.service.features.remoting.front.names import beside, on_wire
from tallymq.service.features.remoting.front.outgoing import encode_half, offset_id

GROUPS_MAX = 256
"""The producer groups of one connection."""
REOPEN_S = 1.0
DENIED_S = 300.0
"""The pause after a denial. Every producer names a group, although most send no transactions and have no grant."""

_Ask = Callable[[TransactionCheck], None]


class _Session(NamedTuple):
    principal: Principal
    task: asyncio.Task[None]
    may_retry: asyncio.Event


class Checks:
    """The check sessions of all connections, of which there are at most `sessions_max`."""

    def __init__(self, core: Core, tasks: Tasks, sessions_max: int) -> None:
        self._core = core
        self._tasks = tasks
        self._shares = core.pools.get("remoting_checks", sessions_max, "producer groups", Error.TOO_MANY_STREAMS)
        self._sessions: dict[Client, dict[str, _Session]] = {}

    def open(self, call: Call, given: str, *, has_prepared: bool = False) -> None:
        """Send a client the checks of a group, unless it gets them already or a limit is reached. Raises Rejected."""
        client, principal, group = call.client, call.principal, call.producer_group(given)
        known = self._sessions.get(client, {}).get(group)
        if known is not None and known.principal == principal:
            if has_prepared:
                known.may_retry.set()
            return
        self.close(client, group)
        if (
            client.is_closed
            or len(self._sessions.get(client, ())) >= GROUPS_MAX
            or not self._shares.take(principal.name)
        ):
            return
        may_retry = asyncio.Event()
        ask = partial(_ask, client, given, call.language)
        # The task must not inherit the request's deadline.
        task = Context().run(self._tasks.start, self._serve(client, principal, group, ask, may_retry))
        self._sessions.setdefault(client, {})[group] = _Session(principal, task, may_retry)
        client.on_close["checks"] = partial(self._close_all, client)

    def close(self, client: Client, group: str) -> None:
        """Send a client no more checks of a group."""
        sessions = self._sessions.get(client, {})
        if (session := sessions.pop(group, None)) is not None:
            session.task.cancel()
            self._shares.give_back(session.principal.name)
            if not sessions:
                del self._sessions[client]

    def producer_of(self, client: Client) -> str:
        """Return the name under which a client prepares, so that it gets its own checks first."""
        return f"{client.address} at {self._core.node}"

    def _close_all(self, client: Client) -> None:
        for group in list(self._sessions.get(client, ())):
            self.close(client, group)

    async def _serve(
        self, client: Client, principal: Principal, group: str, ask: _Ask, may_retry: asyncio.Event
    ) -> None:
        reserved, producer = group + REMOTING_SUFFIX, self.producer_of(client)
        while True:
            try:
                async with self._core.simple.reserved_checks(principal, reserved, producer) as checks:
                    while True:
                        await client.wire.drained()
                        (check,) = await checks.take()
                        ask(check)
            except Refused as error:
                is_lasting = not error.row.retryable
            may_retry.clear()
            await asyncio.sleep(REOPEN_S)
            if is_lasting:
                with Tasks() as tasks:
                    await asyncio.wait({tasks.start(may_retry.wait())}, timeout=DENIED_S)


def _ask(client: Client, group: str, language: str, check: TransactionCheck) -> None:
    stored = check.messages[0]
    topic = on_wire(stored.topic) if language == GO else beside(stored.topic, group)
    fields = {
        "topic": topic,
        "tranStateTableOffset": "0",
        "commitLogOffset": "0",
        "msgId": stored.headers.get(ID, stored.id),
        "transactionId": check.transaction_id,
        "offsetMsgId": offset_id(client.host, 0),
    }
    own = {"PGROUP": group, "TRANSACTION_CHECK_TIMES": str(check.attempt), "REAL_TOPIC": topic, "WAIT": "false"}
    if language == GO:
        # It loses the field "transactionId", and answers with this property.
        own["__transactionId__"] = check.transaction_id
    body = encode_half(stored, client.where(topic), check.prepare_time_ms, own)
    client.wire.tell(Code.CHECK_TRANSACTION, fields, body)
