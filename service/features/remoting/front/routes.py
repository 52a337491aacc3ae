"""The name server. Every topic is on one broker, the server that was asked, because any server takes any request.

The broker's name is the same on all servers, so a queue keeps its identity when a client moves.
"""

from importlib.metadata import version

import msgspec

from tallymq.service.config.settings import Address
from tallymq.service.core.api import Core
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.names import DEAD_LETTERS, RETRY
from tallymq.service.features.remoting.front.topics import TEMPLATE_QUEUES
from tallymq.service.fronts.rocketmq.topics import find_topic

TEMPLATE = "TBW102"
"""Producers use its route for a topic that does not exist. Without queues it only tells them where to get checks."""
DEFAULT_CLUSTER = "DefaultCluster"
"""A second name of the cluster, because scripts and programs are written for it."""
READ_AND_WRITE = 6
_UNMEASURED = (
    *("sendThreadPoolQueueSize", "sendThreadPoolQueueHeadWaitTimeMills", "pageCacheLockTimeMills"),
    *("pullThreadPoolQueueSize", "pullThreadPoolQueueHeadWaitTimeMills"),
)


class Routes:
    """Handles ROUTE, CLUSTER and BROKER_STATUS."""

    def __init__(self, core: Core, advertised: Address | None, *, sends_create: bool) -> None:
        self._core = core
        self._forwarding = core.forwarding
        self._name = core.cluster_name
        self._advertised = advertised
        self._template_queues = TEMPLATE_QUEUES if sends_create else 0
        self._version = f"TallyMQ-{version('tallymq')}"

    async def route(self, call: Call) -> Answer:
        """Return a topic's queues."""
        count = await self._queue_count(call, call.fields.get("topic", ""))
        queues = {"readQueueNums": count, "writeQueueNums": count, "perm": READ_AND_WRITE, "topicSysFlag": 0}
        route = {
            "brokerDatas": [self._broker(call)],
            "queueDatas": [{"brokerName": self._name, **queues}] if count else [],
            "filterServerTable": {},
        }
        return Answer(body=msgspec.json.encode(route))

    async def cluster(self, call: Call) -> Answer:
        """Return the one broker."""
        await self._forwarding.route(call.principal)
        brokers, names = {self._name: self._broker(call)}, {self._name: [self._name], DEFAULT_CLUSTER: [self._name]}
        return Answer(body=msgspec.json.encode({"brokerAddrTable": brokers, "clusterAddrTable": names}))

    async def broker_status(self, call: Call) -> Answer:
        """Return the version. The figures of a RocketMQ broker are marked as unknown."""
        await self._forwarding.route(call.principal)
        rates = dict.fromkeys(("putTps", "getTransferredTps", "getTransferedTps", "commitLogDiskRatio"), "NaN")
        table = {"brokerVersionDesc": self._version, "brokerActive": "true"} | rates | dict.fromkeys(_UNMEASURED, "-")
        return Answer(body=msgspec.json.encode({"table": table}))

    async def _queue_count(self, call: Call, given: str) -> int:
        if given == TEMPLATE:
            return self._template_queues
        if given.startswith(RETRY):
            return 1
        if given == DEFAULT_CLUSTER:
            # Programs find the brokers on which to create a topic by the route of their cluster's name.
            return 0
        name, is_dead_letters = call.topic(given), given.startswith(DEAD_LETTERS)
        if (is_dead_letters or given == self._name) and await find_topic(self._core, call.principal, name) is None:
            return int(is_dead_letters)
        topic = await self._forwarding.topic(call.principal, name)
        # That may have come from a cache, so a node checks the caller's current grants and the current queues.
        return len(next(iter((await self._forwarding.route(call.principal, [name])).topics), topic).queue_shards)

    def _broker(self, call: Call) -> dict[str, object]:
        address = self._advertised or call.client.local
        return {"cluster": self._name, "brokerName": self._name, "brokerAddrs": {"0": str(address)}}
