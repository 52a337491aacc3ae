"""Waits for what a consumer group has acknowledged, attempted or dead-lettered."""

import grpc

from tallymq import Message, Tally
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

GIVEN_UP = "did not finish within shutdown_timeout_s"
# Far longer than any test waits, so an earlier redelivery proves that the message was released.
LONG_LEASE_S = 3_600


def group_queues(cluster: Cluster, group: str) -> list[admin_pb2.GroupQueue]:
    with grpc.insecure_channel(cluster.nodes[0].client_address) as channel:
        reply = admin_pb2_grpc.AdminStub(channel).GetGroup(admin_pb2.GetGroupRequest(name=group), timeout=30)
    return list(reply.group.queues)


def all_acknowledged(cluster: Cluster, group: str, topic: str) -> bool:
    queues = [queue for queue in group_queues(cluster, group) if queue.topic == topic]
    return bool(queues) and all(queue.floor_offset == queue.end_offset for queue in queues)


def take(tally, topic, group, count, reason=None):
    """Receive messages, and reject them if there is a reason or else acknowledge them."""
    taken = []
    for message in tally.receive(topic, group=group, limit=count):
        taken.append(message)
        message.ack() if reason is None else message.reject(reason(message))
    return taken


def wait_dead(tally, topic, group, count):
    wait_for("the dead letters", lambda: len(tally.admin.list_dead_letters(group, topic)) == count or None)


def attempts_seen(cluster: Cluster, topic: str, group: str, count: int) -> list[int]:
    """Return the attempt numbers of the next `count` messages that another consumer of the group gets."""
    attempts: list[int] = []
    with Tally(cluster.url) as tally:

        @tally.consumer(topic, group=group, concurrency=1)
        def handle(message: Message) -> None:
            attempts.append(message.attempt)

        tally.start()
        wait_for("delivered again", lambda: len(attempts) >= count and all_acknowledged(cluster, group, topic))
    return attempts
