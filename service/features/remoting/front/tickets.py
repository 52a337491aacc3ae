"""Names a transaction by the two offsets that a sender hands back with its decision.

Applications expect the protocol's transaction id to be the message's id, so it cannot carry the core's. The offsets
have room for all of a handle but its instance. The server that prepared remembers that, and any other asks the leader.
"""

from typing import NamedTuple

from tallymq.proto.broker_logic.model import Handle
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.messaging import Messaging
from tallymq.service.core.simple.tokens import Tokens

REMEMBERED_MAX = 16_384
BATCHES, RECORDS, SEQUENCES = 1 << 20, 1 << 16, 1 << 32


class Ticket(NamedTuple):
    """The offsets of a half message, as its sender sees them."""

    queue_offset: int
    log_offset: int


class Tickets:
    """Converts between tickets and the core's transaction ids."""

    def __init__(self, core: Core) -> None:
        self._tokens = Tokens(core.cluster_name)
        self._read_halves = core.forwarding.call.bind(Messaging.read_halves)
        self._issued = Bounded[Ticket, str](REMEMBERED_MAX)

    def issue(self, transaction_id: str) -> Ticket:
        """Return a transaction's ticket. Its queue offset is never 0."""
        _, handle = self._tokens.transaction(transaction_id)
        place = handle.shard * RECORDS + handle.record
        ticket = Ticket(handle.index * BATCHES + handle.batch, place * SEQUENCES + handle.sequence)
        self._issued.put(ticket, transaction_id)
        return ticket

    def recall(self, ticket: Ticket) -> str | None:
        """Return the transaction id, once, if this server has issued the ticket lately."""
        return self._issued.pop(ticket)

    async def look_up(self, principal: Principal, group: str, ticket: Ticket) -> str | None:
        """Return the transaction id, or None if the group has no such transaction any more. Raises Refused."""
        (index, batch), (place, sequence) = divmod(ticket.queue_offset, BATCHES), divmod(ticket.log_offset, SEQUENCES)
        shard, record = divmod(place, RECORDS)
        (half,) = await self._read_halves(principal, group, shard, [(index, batch)])
        if half is None or half.sequence != sequence:
            return None
        return self._tokens.transaction_id(group, Handle(shard, index, batch, record, half.instance, sequence))
