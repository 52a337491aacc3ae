"""The name server. Every topic is on one broker, the server that was asked, because any server takes any request.

The broker's name is the same on all servers, so a queue keeps its identity when a client moves.
"""

from __future__ import annotations

import msgspec

from tallymq.service.config.settings import Address
from tallymq.service.core.api import Core
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.names import RETRY

TEMPLATE = "TBW102"
"""Producers ask for it to create topics. Without queues it only tells them where to send heartbeats and get checks."""
READ_AND_WRITE = 6


class Routes:
    """Handles ROUTE."""

    def __init__(self, core: Core, advertised: Address | None) -> None:
        self._forwarding = core.forwarding
        self._name = core.cluster_name
        self._advertised = advertised

    async def route(self, call: Call) -> Answer:
        """Return a topic's queues. A group's retry topic has one, which stays empty."""
        given = call.fields.get("topic", "")
        if given == TEMPLATE or given.startswith(RETRY):
            count = int(given != TEMPLATE)
        else:
            name = call.topic(given)
            topic = await self._forwarding.topic(call.principal, name)
            # That may have come from a cache, so a node checks the caller's current grants and the current queues.
            count = len(next(iter((await self._forwarding.route(call.principal, [name])).topics), topic).queue_shards)
        address, broker = self._advertised or call.client.local, {"brokerName": self._name}
        queues = {"readQueueNums": count, "writeQueueNums": count, "perm": READ_AND_WRITE, "topicSysFlag": 0}
        route = {
            "brokerDatas": [{"cluster": self._name, **broker, "brokerAddrs": {"0": str(address)}}],
            "queueDatas": [broker | queues] if count else [],
            "filterServerTable": {},
        }
        return Answer(body=msgspec.json.encode(route))
