"""The MQTT sessions of one node or gateway.

One long poll at the metadata shard's leader serves them all. It shows that this server is alive, and tells it of
takeovers and of changed topics and grants.
"""

import asyncio
import math
import secrets
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from itertools import count

import structlog

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.simple.coalescing import Coalescer
from tallymq.service.core.tasks import Tasks, wait_up_to
from tallymq.service.features.mqtt.calls import RETRY_S, from_any_host, on_store, retrying
from tallymq.service.features.mqtt.catalog import Catalog
from tallymq.service.features.mqtt.feeds import Feeds
from tallymq.service.features.mqtt.model import Client, Login
from tallymq.service.features.mqtt.publisher import Publisher
from tallymq.service.features.mqtt.refusals import Refusals
from tallymq.service.features.mqtt.session import Session
from tallymq.service.features.mqtt.store import Grants, MqttStore, News
from tallymq.service.features.mqtt.subscriptions import Services
from tallymq.txn.model.commands import CloseMqttSession

POLL_PAUSE_S = 0.02
CLOSE_S = 2.0
"""The time for one attempt to close a session, and how long the client's next connection waits for it."""
REFRESHED_AT_ONCE = 256
CUT_OFF_S = 30.0
"""Once its polls have failed for this long, a server assumes that the leader has ended its sessions."""

log = structlog.get_logger("tallymq.service.features.mqtt")


class Hub:
    """Runs from its creation until `stop`. `catch_all` is as in `Catalog`."""

    def __init__(self, core: Core, catch_all: str) -> None:
        self.core = core
        self.sessions: dict[int, Session] = {}
        """By connection number."""
        self._tasks = Tasks(lambda error: log.error("MQTT task failed", exc_info=error))
        catalog, server = Catalog(core, catch_all), secrets.randbits(63) + 1
        feeds = Feeds(core, catalog, self._tasks)
        refusals = Refusals(core, self._tasks)
        self._services = Services(core, catalog, feeds, Publisher(core), refusals, self._tasks, server)
        self._numbers = count(1)
        self._latest: dict[tuple[str, str], tuple[Session, asyncio.Event]] = {}
        """By principal and client ID: the last session here, and whether it has been given up."""
        self._closing: set[int] = set()
        self._grants = Coalescer(self._find_grants)
        self._changed = asyncio.Event()
        self._tasks.start(self._poll())
        self._tasks.start(self._follow_changes())

    def stop(self) -> None:
        """Cancel the background work."""
        self._tasks.cancel()

    @asynccontextmanager
    async def connect(self, principal: Principal, login: Login, client: Client) -> AsyncIterator[Session]:
        """Hold a session within an `async with` block. Raises Refused."""
        self.core.draining.check()
        session = Session(self._services, next(self._numbers), principal, login, client)
        name, closed = (principal.name, login.client_id), asyncio.Event()
        with ExitStack() as stack:
            # A client that takes over its own connection counts once.
            quota = stack.enter_context(self.core.connections.stream(principal, f"mqtt {login.client_id}"))
            await quota.try_admit()
            quota.check()
            self.sessions[session.number] = session
            stack.callback(self._leave, session, closed)
            if principal.name or name in self._latest:
                # A caller that is refused must end no session. All anonymous callers have one name, on any host.
                await self._update_access(session, principal)
            previous = self._latest.get(name)
            self._latest[name] = (session, closed)
            if previous is not None:
                # Let it save its last progress, so that nothing is delivered twice.
                previous[0].end(Refused(Error.SESSION_TAKEN_OVER))
                await wait_up_to(CLOSE_S, previous[1].wait())
            await session.open()
            if principal.expires_ms:
                left_s, expired = (
                    principal.expires_ms / 1_000 - time.time(),
                    Refused(Error.UNAUTHENTICATED, "it expired"),
                )
                stack.callback(asyncio.get_running_loop().call_later(left_s, session.end, expired).cancel)
            yield session

    def _leave(self, session: Session, closed: asyncio.Event) -> None:
        def forget(_task: object = None) -> None:
            closed.set()
            name = session.principal.name, session.login.client_id
            if self._latest.get(name) == (session, closed):
                del self._latest[name]

        del self.sessions[session.number]
        if command := session.close():
            self._close(command).add_done_callback(forget)
        else:
            forget()

    def _close(self, command: CloseMqttSession) -> asyncio.Task[None]:
        async def attempt() -> None:
            with deadline(CLOSE_S):
                await on_store(self.core, MqttStore.close_session, command)

        async def close() -> None:
            # If this server stops first, the leader closes its sessions.
            with suppress(Refused):
                await retrying(self.core, attempt)
            self._closing.discard(command.connection)

        self._closing.add(command.connection)
        task = self._tasks.start(close())
        self.core.draining.wait_for(task)
        return task

    async def _poll(self) -> None:
        now_s = asyncio.get_running_loop().time
        revision, answered_s = 0, now_s()
        while not self.core.draining.begun.is_set():
            try:
                news = await on_store(self.core, MqttStore.poll, self._services.server, revision)
            except Refused:
                if now_s() - answered_s > CUT_OFF_S:
                    self._end_opened_before(math.inf)
                await asyncio.sleep(RETRY_S)
                continue
            answered_s = now_s()
            self._end_lost_sessions(news)
            if news.revision != revision:
                revision = news.revision
                self._services.catalog.forget()
                self._changed.set()
            else:
                await asyncio.sleep(POLL_PAUSE_S)

    def _end_lost_sessions(self, news: News) -> None:
        for number in news.evicted:
            if number in self.sessions:
                self.sessions[number].end(Refused(Error.SESSION_TAKEN_OVER))
            elif number not in self._closing:
                self._close(CloseMqttSession(self._services.server, number, 0, False, b""))
        self._end_opened_before(news.valid_from)

    def _end_opened_before(self, index: float) -> None:
        # A new epoch ends all connections, and reuses their indexes.
        valid_from = (self.core.forwarding.directory.epoch(), index)
        for session in [
            each for each in self.sessions.values() if each.index and (each.epoch, each.index) < valid_from
        ]:
            session.end(Refused(Error.NOT_LEADER, "this server was cut off from the cluster"))

    async def _follow_changes(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            sessions = list(self.sessions.values())
            for start in range(0, len(sessions), REFRESHED_AT_ONCE):
                part = sessions[start : start + REFRESHED_AT_ONCE]
                # A session that waits for a shard without a leader must not delay the revocation of others.
                await asyncio.wait([self._tasks.start(self._refresh(each)) for each in part], timeout=RETRY_S)

    async def _refresh(self, session: Session) -> None:
        try:
            await self._update_access(session, from_any_host(session.principal))
            await session.refresh()
        except Refused as refused:
            # Even after a retryable error: the session may have lost its grants, and its client will connect again.
            session.end(refused)

    async def _update_access(self, session: Session, principal: Principal) -> None:
        session.access.update((await self._grants.submit(principal, None))[0])

    async def _find_grants(self, principal: Principal, _callers: list[None]) -> Grants:
        return await on_store(self.core, MqttStore.find_grants, principal)
