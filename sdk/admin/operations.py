"""The classes that join all methods of `tally.admin`.

Each is a coroutine on the engine's loop, which `@operation` offers to both clients.
"""

from google.protobuf.message import Message as Protobuf

from tallymq.admin._calls import Awaited, Blocking, operation
from tallymq.admin.access import AccessOperations
from tallymq.admin.audit import AuditOperations
from tallymq.admin.backups import BackupOperations
from tallymq.admin.browsing import BrowsingOperations
from tallymq.admin.cluster import ClusterOperations
from tallymq.admin.connections import ConnectionOperations
from tallymq.admin.departures import DepartureOperations
from tallymq.admin.erasure import ErasureOperations
from tallymq.admin.groups import GroupOperations
from tallymq.admin.inboxes import InboxOperations
from tallymq.admin.membership import MembershipOperations
from tallymq.admin.messages import MessageOperations
from tallymq.admin.mirrors import MirrorOperations
from tallymq.admin.moves import MoveOperations
from tallymq.admin.mqtt import MqttOperations
from tallymq.admin.purges import PurgeOperations
from tallymq.admin.starts import StartOperations
from tallymq.admin.tenants import TenantOperations
from tallymq.admin.topics import TopicOperations
from tallymq.admin.traces import TraceOperations
from tallymq.admin.transactions import TransactionOperations
from tallymq.admin.unfinished import UnfinishedOperations
from tallymq.admin.webhooks import WebhookOperations


class Operations(
    TopicOperations,
    GroupOperations,
    MessageOperations,
    AccessOperations,
    AuditOperations,
    ConnectionOperations,
    ErasureOperations,
    BackupOperations,
    BrowsingOperations,
    ClusterOperations,
    DepartureOperations,
    MoveOperations,
    InboxOperations,
    MembershipOperations,
    MirrorOperations,
    MqttOperations,
    PurgeOperations,
    StartOperations,
    TenantOperations,
    TraceOperations,
    TransactionOperations,
    UnfinishedOperations,
    WebhookOperations,
):
    """The methods that `Admin` and `AsyncAdmin` share."""

    @operation
    async def call[Reply: Protobuf](
        self, request: Protobuf, reply_type: type[Reply], *, timeout_s: float | None = None
    ) -> Reply:
        """Make any call of `admin.proto` with its protobuf messages, for a field that no other method offers.

        Args:
            request: The request. The call is the one that it is named after, and is repeated if it is lost.
            reply_type: The class of the reply.
            timeout_s: Overrides the client's timeout.

        Returns:
            The reply.

        Example:
            reply = tally.admin.call(admin_pb2.ListGroupsRequest(limit=10), admin_pb2.ListGroupsReply)
        """
        return await self._call(request, reply_type, timeout_s)


class Admin(Operations, Blocking):
    """`Tally.admin`: everything that an operator can do to a running cluster.

    Every method finds the node that can serve it, and retries across leader changes until its timeout. Besides the
    errors that it lists, it raises `ConfigurationError` or `IllegalName` for an invalid argument, and `Unavailable` or
    `OutcomeUnknown` after the timeout. The error classes are in `tallymq.exceptions`. On `memory://`,
    a method that needs a real node raises `ConfigurationError`.

    Example:
        tally.admin.create_topic("transfers", order="key")
    """


class AsyncAdmin(Operations, Awaited):
    """`AsyncTally.admin`: the methods of `Admin`, awaited.

    Example:
        await tally.admin.create_topic("transfers", order="key")
    """
