"""Registers a consumer with its group before it receives: the retry policy and the starting position."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from tallymq._consume.handlers import ConsumerSpec
from tallymq._consume.leases import LeaseCalls, is_unimplemented
from tallymq._produce.engine import Engine
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import TallyError
from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.types import Retry

log = logging.getLogger("tallymq")


async def join_group(
    engine: Engine, spec: ConsumerSpec, calls: LeaseCalls, shards: Sequence[int], deadline: float
) -> None:
    """Store what the consumer asks of its group, by `deadline` (loop time). Raises TallyError."""
    if spec.ordered == "key" and spec.topic not in engine.routes.ordered_by_key:
        log.warning(
            'Group %s asks for ordered="key", but topic %s was created without `--order key`. The messages of a key '
            "are handled one at a time in this process, but a retry or another consumer can change their order",
            spec.group,
            spec.topic,
        )
    if spec.retry is not None:
        await _put_retry(engine, spec, spec.retry, deadline)
    if not spec.from_start:
        for shard in sorted(set(shards)):
            await _fix_position(spec, calls, shard, deadline - engine.loop.time())


async def _put_retry(engine: Engine, spec: ConsumerSpec, retry: Retry, deadline: float) -> None:
    settings = admin_pb2.GroupSettings(
        attempts_max=retry.attempts_max,
        lease_ms=spec.lease_ms,
        backoff_ms_min=retry.backoff_ms_min,
        backoff_ms_max=retry.backoff_ms_max,
    )
    request = admin_pb2.PutGroupRequest(name=spec.group, topic=spec.topic, settings=settings)
    reply = await engine.call_any(ADMIN + "PutGroup", request, admin_pb2.PutGroupReply, deadline - engine.loop.time())
    if reply.group_wide:
        log.warning("Until all nodes are upgraded, retry= of %s applies to every topic of %s", spec.topic, spec.group)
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


async def _fix_position(spec: ConsumerSpec, calls: LeaseCalls, shard: int, timeout_s: float) -> None:
    request = messaging_pb2.JoinGroupRequest(
        consumer_group=spec.group, topic=spec.topic, shard=shard, start_at=messaging_pb2.START_AT_LATEST
    )
    try:
        await calls.call(shard, "JoinGroup", request, messaging_pb2.JoinGroupReply, timeout_s)
    except TallyError as error:
        if not is_unimplemented(error):
            raise
        log.warning(
            'The leader of shard %d runs an older version: if group %s is new, start_at="latest" may miss what is '
            "published to %s in the next moments",
            shard,
            spec.group,
            spec.topic,
        )
