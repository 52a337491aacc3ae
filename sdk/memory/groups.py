"""The in-memory broker's consumer groups: their start positions."""

from tallymq.memory.state import State
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.decoding import start_time_ms, starts_at_latest
from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.txn.model.commands import JoinGroup
from tallymq.txn.queries import lookup


def join_group(state: State, raw: bytes) -> messaging_pb2.JoinGroupReply:
    """Answer JoinGroup. Raises Refused."""
    join(state, messaging_pb2.JoinGroupRequest.FromString(raw))
    return messaging_pb2.JoinGroupReply()


def join(state: State, request: messaging_pb2.JoinGroupRequest | messaging_pb2.SubscribeStart) -> None:
    """Create the group if it is new, and give it a position on every queue of the topic. Raises Refused."""
    topic = lookup.topic(state.shard.view, request.topic)
    if topic is None:
        raise Refused(Error.UNKNOWN_TOPIC)
    state.ensure_group(request.consumer_group)
    queues = tuple(range(len(topic.queue_shards)))
    latest = starts_at_latest(request.start_at)
    time_ms = start_time_ms(request.start_at, request.start_at_time_ms)
    state.require(JoinGroup(request.consumer_group, topic.name, topic.topic_id, queues, latest, time_ms))
