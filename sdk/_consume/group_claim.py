"""Keeps a consumer from receiving while its group runs on another database, as a staging copy's would, or while the
cluster lacks a change of the group's filter.

The broker decides, and the consumer keeps a `ClaimGroup` call open to hear of it. Only a reply makes a consumer wait.
So a consumer begins if the broker or the database cannot answer, but asks again before it handles its first messages.
An error leaves the last reply in force.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable

from tallymq._base.backoff import backoff_s
from tallymq._base.tasks import stop_tasks
from tallymq._consume.filter_mark import FilterMark
from tallymq._consume.inbox_identity import InboxIdentity
from tallymq._consume.spec import ConsumerSpec
from tallymq._db.access import own_source
from tallymq._db.sources import Source
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import CLAIM_GROUP
from tallymq._transport.errors import is_unimplemented
from tallymq.exceptions import ConfigurationError, TallyError
from tallymq.proto.broker_pb2 import ClaimGroupReply, ClaimGroupRequest
from tallymq.types import Health, jitter

log = logging.getLogger("tallymq")

WAIT_MS = 30_000
ANSWER_S = 4.0
"""A node that finds no leader answers a first call by itself after 3 s."""
PAUSE_S_MIN = 0.25
PAUSE_S_MAX = 5.0
LONG_PAUSE_S = 30.0
"""The pause for what a quick retry would not cure, such as a server without the call."""
CATCH_UP_TRIES = 3
"""Each goes to another node."""
WAITS = "waits, because its group runs on another database. The log names both databases"
LACKS_FILTER = "waits, because the cluster has lost a change of its group's filter. The log names the command"
SHARES = "shares its group with another database, and gets only some of the messages. The log names both databases"


class GroupClaim:
    """The claim of one consumer. `active` has it from `start` until `close`. Use it only on the engine's loop."""

    def __init__(
        self, cluster: ClusterAccess, spec: ConsumerSpec, identity: InboxIdentity, active: set[GroupClaim]
    ) -> None:
        self._cluster = cluster
        self._spec = spec
        self._identity = identity
        self.filter_mark = FilterMark(spec, identity.background_sql, can_be_lost=cluster.settings.transport.has_nodes)
        self._active = active
        self._obey: Callable[[bool], None] = lambda _must_wait: None
        self._reply = ClaimGroupReply()
        self._looks_before_token = 0
        """How many looks at the database had begun when the reply's token first came."""
        self._failures = 0
        self._asked = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self.first_try: asyncio.Task[None] | None = None
        """The latest try to identify the database and make the first call."""

    @property
    def must_wait(self) -> bool:
        """Whether the group runs on another database, or lacks its filter. Thread-safe."""
        return self._reply.must_wait

    @property
    def has_asked(self) -> bool:
        """Whether the database is identified, and the broker has answered or refused the first call. Thread-safe."""
        return self._asked.is_set()

    def start(self, obey: Callable[[bool], None]) -> None:
        """Call `obey(True)` now, and then `obey(must_wait)` after the first try and after each reply."""
        self._obey = obey
        obey(True)
        self.first_try = asyncio.create_task(self._try_first())
        self._tasks.append(asyncio.create_task(self._run()))
        self._active.add(self)

    async def catch_up(self) -> None:
        """Try to make the first call, if an outage of the database or the broker has prevented it so far."""
        for _ in range(CATCH_UP_TRIES):
            await self._try_again()
            if self._identity.database is None:
                return

    async def _try_again(self) -> None:
        assert self.first_try is not None
        if not self.has_asked and self in self._active:
            if self.first_try.done():
                self.first_try = asyncio.create_task(self._try_first())
            await asyncio.wait([self.first_try])

    async def _try_first(self) -> None:
        await self._identity.look()
        if self._identity.database is not None:
            try:
                await self._call(wait_ms=0)
                self._asked.set()
            except TallyError as error:
                if not _may_pass(error):
                    self._asked.set()
        self._obey(self.must_wait)

    async def _run(self) -> None:
        retries = 0
        while not self.has_asked:
            await self._try_again()
            pauses_s = (PAUSE_S_MAX, LONG_PAUSE_S) if self._identity.database is None else (PAUSE_S_MIN, PAUSE_S_MAX)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(backoff_s(retries, *pauses_s)):
                    await self._asked.wait()
            retries += 1
        while True:
            if self._reply.identify_again and not self._failures:
                await self._identity.look()
            try:
                await self._call(WAIT_MS)
            except TallyError as error:
                log.debug("Group %s cannot be claimed for %s now: %s", self._spec.group, self._spec.topic, error)
                short_pause_s = backoff_s(self._failures - 1, PAUSE_S_MIN, PAUSE_S_MAX)
                pause_s = short_pause_s if _may_pass(error) else jitter(LONG_PAUSE_S)
                await asyncio.sleep(pause_s)

    async def _call(self, wait_ms: int) -> None:
        await self.filter_mark.exchange()
        request = ClaimGroupRequest(
            topic=self._spec.topic,
            consumer_group=self._spec.group,
            database=self._identity.database,
            is_fresh=self._identity.found_by_look > self._looks_before_token,
            token=self._reply.token,
            wait_ms=wait_ms,
            filter_mark=self.filter_mark.value,
            tags=self._spec.tags,
            where=self._spec.where,
        )
        channel = self._cluster.channels.of(self._address())
        try:
            reply = await channel.unary(CLAIM_GROUP, request, ClaimGroupReply, wait_ms / 1000 + ANSWER_S)
        except TallyError:
            self._failures += 1
            raise
        self._failures = 0
        if reply.token != self._reply.token:
            self._looks_before_token = self._identity.looks_begun
        if reply.problem and reply.problem != self._reply.problem:
            log.error("%s", reply.problem)
        elif self.must_wait and not reply.must_wait:
            log.info("The consumer of %s, group %s, no longer waits", self._spec.topic, self._spec.group)
        self._reply = reply
        self.filter_mark.learn(reply.filter_mark)
        self._obey(reply.must_wait)

    def _address(self) -> str:
        """Return the leader of the metadata shard. After a failure, any node may be the one that can pass a call on."""
        routes = self._cluster.routes
        leader = routes.leaders.get(0, "")
        nodes = sorted(routes.node_addresses(), key=lambda each: (each != leader, each))
        addresses = nodes or self._cluster.settings.addresses
        return addresses[self._failures % len(addresses)]

    def health(self) -> Health:
        """Return the claim's part of the client's health. Pages without a credential show it. Thread-safe."""
        reply = self._reply
        name = f"The consumer of {self._spec.topic}, group {self._spec.group},"
        if reply.is_filter_lost:
            cause = LACKS_FILTER
        elif reply.must_wait:
            cause = WAITS
        else:
            cause = SHARES
        problems = (f"{name} {cause}.",) if reply.problem else ()
        return Health(is_live=True, problems=problems, background_problems=() if reply.must_wait else problems)

    async def close(self) -> None:
        """Cancel the open call, which tells the broker that the consumer has stopped."""
        self._active.discard(self)
        await stop_tasks([*self._tasks, self.first_try] if self.first_try else [])
        await self.filter_mark.close()


class GroupClaims:
    """The claims of one client. Those with the same inbox share its identity."""

    def __init__(self, cluster: ClusterAccess) -> None:
        self._cluster = cluster
        self._identities: dict[Source, InboxIdentity] = {}
        self._active: set[GroupClaim] = set()

    def new(self, spec: ConsumerSpec, inbox: Source | None) -> GroupClaim | None:
        """Return a claim that has not started, or None if the consumer has no single database."""
        if inbox is None:
            return None
        if inbox not in self._identities:
            try:
                source = own_source(inbox)
            except ConfigurationError:
                # Its sessions span several databases.
                return None
            has_lineage = self._cluster.settings.transport.identifies_database
            self._identities[inbox] = InboxIdentity(source, has_lineage=has_lineage)
        return GroupClaim(self._cluster, spec, self._identities[inbox], self._active)

    async def wait_for_first_tries(self, timeout_s: float) -> None:
        """Wait until each consumer receives, or knows that it must wait."""
        if tries := [each.first_try for each in self._active if each.first_try is not None]:
            await asyncio.wait(tries, timeout=max(timeout_s, 0))

    @property
    def open_calls(self) -> int:
        """How many calls wait at the broker while the client is idle. Thread-safe."""
        return sum(each.has_asked for each in self._active.copy())

    @property
    def is_any_waiting(self) -> bool:
        """Whether a consumer waits for another database. Thread-safe."""
        return any(each.must_wait for each in self._active.copy())

    def health(self) -> list[Health]:
        """Return the health of each claim. Thread-safe."""
        return sorted((each.health() for each in self._active.copy()), key=lambda each: each.problems)

    async def close(self) -> None:
        """After the consumers have closed: stop identifying. It may wait for a connection that hangs."""
        await asyncio.gather(*(each.close() for each in self._identities.values()))


def _may_pass(error: TallyError) -> bool:
    return error.retryable and not is_unimplemented(error)
