"""The table of requests, and what is done for each: identify the caller, admit it, run its handler and count it."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple

import structlog

from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, from_exception
from tallymq.service.core.operations.retries import for_call
from tallymq.service.core.shares.pool import TenantShares
from tallymq.service.core.tasks import Tasks
from tallymq.service.features.remoting import ADVERTISE, LISTEN_VIP, RETRIES_OVERTAKE
from tallymq.service.features.remoting.front.admin.groups import GroupRequests
from tallymq.service.features.remoting.front.admin.messages import MessageRequests
from tallymq.service.features.remoting.front.admin.topics import TopicRequests
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.checks import Checks
from tallymq.service.features.remoting.front.client import PROTOCOL, Client
from tallymq.service.features.remoting.front.clients import Clients
from tallymq.service.features.remoting.front.codes import Code, Rejected, Reply, reply_to
from tallymq.service.features.remoting.front.consuming import Consuming
from tallymq.service.features.remoting.front.frames import SMALL_BODY_BYTES, Header
from tallymq.service.features.remoting.front.groups import Groups
from tallymq.service.features.remoting.front.producing import Producing
from tallymq.service.features.remoting.front.routes import Routes
from tallymq.service.features.remoting.front.signatures import Signatures
from tallymq.service.features.remoting.front.topics import Topics

REQUEST_BYTES = 4 << 10
"""About what a request in progress takes besides its frame."""

log = structlog.get_logger("tallymq.service.features.remoting.front")


class _Row(NamedTuple):
    name: str
    handle: Callable[[Call], Awaitable[Answer]]
    finishes_work: bool = False
    """It is served even when the caller's share of the request bytes is used up."""


class Requests:
    """Serves the requests of all connections. `tasks` gets the work that outlasts a request."""

    def __init__(self, core: Core, tasks: Tasks, settings: ServerSettings, connections_max: int) -> None:
        self.core = core
        self.signatures = Signatures(core, needs_identity=settings.client_certificate_required)
        self._shares = TenantShares(connections_max, "remoting connections", Error.TOO_MANY_STREAMS)
        core.pools.by_name["remoting_connections"] = self._shares
        routes = Routes(core, ADVERTISE.of(settings), sends_create=settings.rocketmq_create_topics)
        topics = Topics(core, sends_create=settings.rocketmq_create_topics)
        checks, groups = Checks(core, tasks, connections_max), Groups(core, tasks, connections_max)
        consuming = Consuming(core, topics, retries_overtake=RETRIES_OVERTAKE.of(settings))
        clients = Clients(core, checks, groups, LISTEN_VIP.of(settings))
        producing = Producing(core, checks, consuming, topics)
        self._rows: dict[int, _Row] = {
            **_admin_rows(routes, TopicRequests(core), GroupRequests(core, groups), MessageRequests(core)),
            Code.ROUTE: _Row("Route", routes.route),
            Code.HEARTBEAT: _Row("Heartbeat", clients.heartbeat),
            Code.UNREGISTER: _Row("Unregister", clients.unregister, finishes_work=True),
            Code.MEMBERS: _Row("Members", clients.members),
            Code.CHECK_FILTER: _Row("CheckFilter", clients.check_filter),
            Code.SEND: _Row("Send", producing.send),
            Code.SEND_BATCH: _Row("Send", producing.send),
            Code.SEND_WITH_LONG_NAMES: _Row("Send", producing.send),
            Code.END_TRANSACTION: _Row("EndTransaction", producing.end_transaction, finishes_work=True),
            Code.PULL: _Row("Pull", consuming.pull),
            Code.LITE_PULL: _Row("Pull", consuming.pull),
            Code.STORED_OFFSET: _Row("StoredOffset", consuming.stored_offset),
            Code.COMMIT_OFFSET: _Row("CommitOffset", consuming.commit_offset, finishes_work=True),
            Code.FIRST_OFFSET: _Row("QueueOffset", consuming.queue_offset),
            Code.END_OFFSET: _Row("QueueOffset", consuming.queue_offset),
            Code.OFFSET_AT_TIME: _Row("QueueOffset", consuming.queue_offset),
            Code.SEND_BACK: _Row("SendBack", consuming.send_back, finishes_work=True),
            Code.LOCK: _Row("Lock", consuming.lock),
            Code.UNLOCK: _Row("Unlock", consuming.lock, finishes_work=True),
        }

    async def serve(self, client: Client, header: Header, body: bytes) -> Answer:
        """Return the reply to a request. The connection has taken a large body from the budget."""
        row, fields = self._rows.get(header.code), header.fields or {}
        try:
            if row is None:
                raise Rejected(Reply.NOT_SUPPORTED, f"The request code {header.code} is not supported.")
            if header.code == Code.COMMIT_OFFSET:
                # Before the signature is checked, which may let a later request overtake it.
                client.add_commit()
            principal = await self.signatures.identify(client.caller, header, body)
            if principal != client.principal:
                self._admit(client, principal)
            budget = self.core.pools.request_bytes
            size = REQUEST_BYTES + sum(map(len, fields.values())) + (len(body) <= SMALL_BODY_BYTES) * len(body)
            (budget.charge if row.finishes_work else budget.require)(principal.name, size)
            try:
                await self.core.pools.turns.wait(principal.name)
                answer = await row.handle(Call(principal, client, header.code, fields, body, header.language))
            finally:
                budget.give_back(principal.name, size)
        except Exception as error:  # noqa: BLE001 - the reply reports it
            return self.failure(header, error)
        self.core.metrics.count_call("Remoting." + row.name, "OK")
        return answer

    def failure(self, header: Header, error: Exception) -> Answer:
        """Count an error, and return its reply."""
        name = "Remoting." + (self._rows[header.code].name if header.code in self._rows else "Other")
        known = error if isinstance(error, Rejected) else for_call(from_exception(error), name, {})
        self.core.metrics.count_call(name, known.name)
        if known.name == Error.INTERNAL_ERROR:
            log.error("call failed", rpc=name, exc_info=error)
        code, remark = reply_to(known)
        return Answer(code=code, remark=remark)

    def _admit(self, client: Client, principal: Principal) -> None:
        """Count the connection as this principal's from now on. Raises Refused."""
        if client.is_closed:
            return
        client.held.close()
        client.principal = client.quota = None
        try:
            client.held.enter_context(self._shares.hold(principal.name))
        except Refused:
            client.wire.finish()
            raise
        client.quota = client.held.enter_context(self.core.connections.stream(principal, client.address))
        self.core.clients.add(client.address, PROTOCOL, principal, client.wire.abort, client.id, client.caller)
        client.held.callback(self.core.clients.remove, client.address, PROTOCOL)
        client.principal = principal
        client.wire.read_on()


def _admin_rows(
    routes: Routes, topics: TopicRequests, groups: GroupRequests, messages: MessageRequests
) -> dict[int, _Row]:
    return {
        Code.CLUSTER: _Row("Cluster", routes.cluster),
        Code.BROKER_STATUS: _Row("BrokerStatus", routes.broker_status),
        Code.UPDATE_TOPIC: _Row("UpdateTopic", topics.update),
        Code.DELETE_TOPIC: _Row("DeleteTopic", topics.delete),
        Code.DELETE_ROUTE: _Row("DeleteRoute", topics.delete_route),
        Code.TOPICS: _Row("Topics", topics.names),
        Code.TOPIC_STATUS: _Row("TopicStatus", topics.status),
        Code.TOPIC_SETTINGS: _Row("TopicSettings", topics.settings),
        Code.PROGRESS: _Row("Progress", groups.progress),
        Code.CONSUMERS: _Row("Consumers", groups.consumers),
        Code.GROUPS_OF_TOPIC: _Row("GroupsOfTopic", groups.of_topic),
        Code.RESET_OFFSETS: _Row("ResetOffsets", groups.reset),
        Code.FIND_MESSAGES: _Row("FindMessages", messages.find),
        Code.MESSAGE_AT_OFFSET: _Row("MessageAtOffset", messages.at_offset),
    }
