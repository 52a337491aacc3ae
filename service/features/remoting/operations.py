"""The operations that the servers of remoting clients call on the shards' leaders."""

from tallymq.service.core.access.authorizer import Action, Authorizer, Principal, Resource
from tallymq.service.core.operations.model import METADATA, SHARD, Operation, Table
from tallymq.service.core.operations.permissions import may
from tallymq.service.features.remoting.members import Members
from tallymq.service.features.remoting.model import Place
from tallymq.service.features.remoting.queues import Queues


def may_read(authorizer: Authorizer, principal: Principal, place: Place, **_: object) -> None:
    """Require the right to consume the topic, and the group unless the consumer broadcasts."""
    if place.group:
        authorizer.authorize(principal, Action.CONSUME, Resource("consumer_group", place.group))
    authorizer.authorize(principal, Action.CONSUME, Resource("topic", place.topic))


# fmt: off
OPERATIONS = Table({
    Queues: (
        # It may be repeated, but a retried call would be sent again in the middle of its wait.
        Operation("remoting.pull", Queues.pull, SHARD, may_read, long_poll=True),
        Operation("remoting.stored_offset", Queues.stored_offset, SHARD, may_read, retry=True),
        Operation("remoting.commit_offset", Queues.commit_offset, SHARD, may_read, retry=True),
        Operation("remoting.send_back", Queues.send_back, SHARD, may_read, retry=True),
        Operation("remoting.lock_queue", Queues.lock_queue, SHARD, may_read, retry=True),
    ),
    Members: (
        Operation("remoting.report_members", Members.report_members, METADATA,
                  may(Action.CONSUME, "consumer_group", "group"), retry=True),
    ),
})
# fmt: on
