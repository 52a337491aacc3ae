"""A client, which runs in a node's process as a front does and dies with it, and the table of what clients do."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING, Any, NamedTuple

from tallymq.proto import admin_pb2
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.lifecycle import deadline
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.commands import Command
from tallymq.txn.model.outcomes import Result
from tests.simulator.swarm.deliveries import FILTERED
from tests.simulator.watch import Violation

if TYPE_CHECKING:
    from tests.simulator.swarm.node import Node

TENANT, ADMINISTRATOR = "acme", "root"
KEYED, PLAIN, RANKED, COPIED = "acme/keyed", "acme/plain", "ranked", "copied"
"""A topic that is ordered by key, one that is not, one with priorities, and one that a mirror copies."""

ALWAYS = "always"
"""The feature that every run has."""

PATIENCE_S = 8.0

Work = Callable[["Client"], Awaitable[None]]


class Action(NamedTuple):
    """Something that clients do `per_second` in a run with its feature, and the commands that it leads to."""

    work: Work
    feature: str
    per_second: float
    commands: tuple[type, ...]


ACTIONS: dict[str, Action] = {}


def action(feature: str, per_second: float, *commands: type) -> Callable[[Work], Work]:
    """Add a function to `ACTIONS`."""

    def add(work: Work) -> Work:
        assert work.__name__ not in ACTIONS
        ACTIONS[work.__name__] = Action(work, feature, per_second, commands)
        return work

    return add


class Client:
    """One action's access to the service."""

    def __init__(self, node: Node, chance: Random) -> None:
        self.chance = chance
        self.world = node.world
        self.ledger = node.world.ledger
        self.parts = node.parts
        self.forwarding, self.simple = node.parts.core.forwarding, node.parts.core.simple

    async def do(self, work: Work) -> None:
        """Do an action. It may be refused, or take too long."""
        self.world.clients += 1
        try:
            with suppress(TimeoutError), deadline(PATIENCE_S):
                async with asyncio.timeout(PATIENCE_S):
                    self.world.calls += await self.attempt(work(self))
        finally:
            self.world.clients -= 1

    async def attempt(self, call: Awaitable[object]) -> bool:
        """Return whether a call succeeds."""
        try:
            await call
        except Refused as refused:
            if refused.name == Error.INTERNAL_ERROR:
                raise Violation(f"service: {refused}") from refused
            self.world.note("refused", call.__name__, refused.name)
            self.world.coverage.refused(refused.name)
            return False
        return True

    async def admin(self, method: str, principal: Principal = SYSTEM, /, **fields: object) -> Any:
        """Call a method of the Admin service."""
        request = getattr(admin_pb2, f"{method}Request")(**fields)
        return await Admin(self.parts.core, self.forwarding.call).answer(method, request, principal)

    async def propose(self, command: Command) -> Result:
        """Propose a command to the metadata shard, if this node leads it. It must need no recent version."""
        return await self.parts.cluster.require(self.parts.cluster.metadata, command)

    def maybe(self, probability: float = 0.5) -> bool:
        """Flip a coin."""
        return self.chance.random() < probability

    async def pause(self, seconds_max: float) -> None:
        """Wait for a random time."""
        await asyncio.sleep(self.chance.uniform(0, seconds_max))

    def topic(self) -> str:
        """Choose a topic to publish to."""
        return self.chance.choice(self.world.shape.topics)

    def source(self) -> str:
        """Choose a topic to consume."""
        return COPIED if "mirrors" in self.world.shape.features and self.maybe(0.15) else self.topic()

    def group(self) -> str:
        """Choose a consumer group."""
        is_filtered = "filters" in self.world.shape.features and self.maybe(0.3)
        return FILTERED if is_filtered else self.chance.choice(self.world.shape.groups)

    async def queue(self, topic: str) -> tuple[TopicInfo, int]:
        """Choose a queue of a topic."""
        info = await self.forwarding.topic(SYSTEM, topic)
        return info, self.chance.randrange(len(info.queue_shards))
