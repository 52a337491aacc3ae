"""Asks the broker about one transaction."""

from tallymq._base.records import message_id_bytes
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.proto import admin_pb2


async def get_transaction(cluster: ClusterAccess, identity: str, timeout_s: float) -> admin_pb2.Transaction:
    """Return what the broker knows of a transaction. Raises UnknownTransaction, and other TallyErrors."""
    request = admin_pb2.GetTransactionRequest(transaction_id=message_id_bytes(identity))
    reply = await cluster.call(ADMIN + "GetTransaction", request, admin_pb2.GetTransactionReply, timeout_s)
    return reply.transaction
