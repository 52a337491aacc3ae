"""Registers a consumer with its group before it receives: the filter, the retry policy and the starting position."""

import asyncio
import logging
from collections.abc import Sequence

from tallymq._consume.spec import ConsumerSpec
from tallymq._transport.access import ClusterAccess, LeaderOf
from tallymq._transport.channel import ADMIN, MESSAGING
from tallymq._transport.errors import PERMISSION_DENIED
from tallymq.exceptions import ConfigurationError, TallyError, refusal_error
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.types import Retry

log = logging.getLogger("tallymq")

GRANT_S_MAX = 1.0
JOIN_S_MAX = 10.0
"""How long start() waits for the leader of a shard, to fix where a new group starts. It then fails."""

_NEEDS_NEW_TOPIC = (
    "A retry or a second consumer would change a key's order. Leave ordered= out, or use a new topic, since a topic's "
    "order cannot be changed."
)
_CREATE_ORDERED_TOPIC = (
    "The in-memory broker creates a missing topic on first use, without key order. Create the topic before that, as "
    'with declare_topic(name, order="key").'
)


async def join_group(cluster: ClusterAccess, spec: ConsumerSpec, shards: Sequence[int], deadline: float) -> None:
    """Store what the consumer asks of its group, by `deadline` (loop time). Raises TallyError.

    Unless the consumer starts at the earliest message, this fixes a new group's position on every shard.
    """
    await _require_grants(cluster, spec, deadline)
    if spec.ordered == "key" and not spec.takes_unordered_topic and spec.topic not in cluster.routes.ordered_by_key:
        is_in_memory = not cluster.settings.transport.has_nodes
        raise ConfigurationError(
            f'ordered="key" needs a key-ordered topic, but {spec.topic!r} was created without order="key".',
            hint=_CREATE_ORDERED_TOPIC if is_in_memory else _NEEDS_NEW_TOPIC,
        )
    if spec.tags.strip() or spec.where.strip():
        # The subscription would meet a conflicting filter only in the background, after start() has returned.
        claim = messaging_pb2.ClaimFilterRequest(
            consumer_group=spec.group, topic=spec.topic, tags=spec.tags, where=spec.where
        )
        await cluster.call(
            MESSAGING + "ClaimFilter", claim, messaging_pb2.ClaimFilterReply, deadline - cluster.loop.time()
        )
    if spec.retry is not None:
        await _put_retry(cluster, spec, spec.retry, deadline)
    if spec.from_start:
        return
    # A position that is fixed later would skip what is published meanwhile.
    timeout_s = min(JOIN_S_MAX, (deadline - cluster.loop.time()) / 2)
    await fix_positions(cluster, spec, shards, timeout_s)


async def _require_grants(cluster: ClusterAccess, spec: ConsumerSpec, deadline: float) -> None:
    """Raise if a grant is missing. The subscription would only warn, and keep retrying in the background."""
    settings, addresses = cluster.settings, sorted(cluster.routes.node_addresses())
    if not addresses or not (settings.credential or (settings.tls and settings.tls.certificate)):
        return
    channel = cluster.channels.of(cluster.routes.leaders.get(0) or addresses[0])
    for kind, name in (("consumer_group", spec.group), ("topic", spec.topic)):
        request = admin_pb2.GetPermissionRequest(permission="consume", kind=kind, pattern=name)
        timeout_s = min(GRANT_S_MAX, (deadline - cluster.loop.time()) / 4)
        try:
            reply = await channel.unary(ADMIN + "GetPermission", request, admin_pb2.GetPermissionReply, timeout_s)
        except TallyError:
            # The node is unreachable.
            return
        if reply.mode != admin_pb2.AUTH_MODE_ENFORCING:
            return
        if not reply.granted:
            raise refusal_error(PERMISSION_DENIED, f"This client lacks consume on {kind.replace('_', ' ')} {name}.")


async def _put_retry(cluster: ClusterAccess, spec: ConsumerSpec, retry: Retry, deadline: float) -> None:
    settings = admin_pb2.GroupSettings(
        attempts_max=retry.attempts_max,
        lease_ms=spec.lease_ms,
        backoff_ms_min=retry.backoff_ms_min,
        backoff_ms_max=retry.backoff_ms_max,
    )
    request = admin_pb2.PutGroupRequest(name=spec.group, topic=spec.topic, settings=settings)
    reply = await cluster.call(ADMIN + "PutGroup", request, admin_pb2.PutGroupReply, deadline - cluster.loop.time())
    if reply.HasField("replaced") and _policy(reply.replaced) != _policy(reply.group.settings):
        log.warning(
            "retry= of group %s on %s changed from %s to %s, for all of its consumers",
            spec.group,
            spec.topic,
            _policy(reply.replaced),
            _policy(reply.group.settings),
        )


def _policy(settings: admin_pb2.GroupSettings) -> str:
    return f'Retry({settings.attempts_max}, "{settings.backoff_ms_min}ms..{settings.backoff_ms_max}ms")'


async def fix_positions(cluster: ClusterAccess, spec: ConsumerSpec, shards: Sequence[int], timeout_s: float) -> None:
    """Give the group a position on each queue where it has none: at its start time, or else at the end."""

    async def join(shard: int) -> None:
        request = messaging_pb2.JoinGroupRequest(
            consumer_group=spec.group,
            topic=spec.topic,
            shard=shard,
            start_at=messaging_pb2.START_AT_TIME if spec.start_at_ms else messaging_pb2.START_AT_LATEST,
            start_at_time_ms=spec.start_at_ms,
        )
        leader = LeaderOf(shard, spec.topic, lambda _took_s: None)
        await cluster.call(MESSAGING + "JoinGroup", request, messaging_pb2.JoinGroupReply, timeout_s, at=leader)

    await asyncio.gather(*map(join, set(shards)))
