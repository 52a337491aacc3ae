"""Keeps a renamed service from applying the messages of a topic a second time.

A consumer's group defaults to the service's name. Under a new name the group would start at the beginning of the topic,
and the inbox rows of the old group would not apply to it.
"""

from __future__ import annotations

from collections.abc import Collection, Generator
from concurrent.futures import Executor

from tallymq._consume.handlers import ConsumerSpec
from tallymq._db.checker import Checker
from tallymq._db.sources import without_sessions
from tallymq._db.steps import Rows, Statement, text
from tallymq._db.tables import probe
from tallymq._transport.access import ClusterAccess
from tallymq._transport.channel import ADMIN
from tallymq.exceptions import ConfigurationError, TallyError
from tallymq.proto import admin_pb2 as pb

ASK_S_MAX = 2.0


async def refuse_renamed(
    cluster: ClusterAccess, spec: ConsumerSpec, own: Collection[str], executor: Executor, timeout_s: float
) -> None:
    """Raise ConfigurationError if a default group is new to a topic that the inbox knows under another group.

    `own` are the groups in which this program consumes the topic.
    """
    if not spec.has_default_group or spec.source is None or not (spec.from_start or spec.start_at_ms):
        return
    try:
        source = without_sessions(spec.source)
    except ConfigurationError:
        # Sessions that span several databases have no single engine to query.
        return
    # The inbox has no index by topic, so it is queried only if the group is new to the topic.
    if await _is_new(cluster, spec, min(ASK_S_MAX, timeout_s / 2)):
        await probe(Checker(source, executor).run(lambda _dialect: _compare(spec, own)), "tallymq_inbox", timeout_s / 2)


async def _is_new(cluster: ClusterAccess, spec: ConsumerSpec, timeout_s: float) -> bool:
    """Return False if the broker says that the group has read the topic."""
    request = pb.GetGroupRequest(name=spec.group)
    try:
        reply = await cluster.call(ADMIN + "GetGroup", request, pb.GetGroupReply, timeout_s)
    except TallyError:
        return True
    return all(each.topic != spec.topic for each in reply.group.queues)


def _compare(spec: ConsumerSpec, own: Collection[str]) -> Generator[Statement, Rows, None]:
    select = "SELECT consumer_group FROM tallymq_inbox WHERE topic = ? AND consumer_group {} LIMIT 1"
    if (yield Statement(select.format("= ?"), [spec.topic, spec.group])).rows:
        return
    others = yield Statement(select.format(f"NOT IN ({', '.join('?' * len(own))})"), [spec.topic, *own])
    if others.rows:
        other = text(others.rows[0][0])
        raise ConfigurationError(
            f"This database has applied messages of {spec.topic!r} as group {other!r}. The service's group "
            f"{spec.group!r} is new to the topic and would apply them again, so its consumer was not started.",
            hint=f'Give the consumer group="{other}" to continue, or group="{spec.group}" if it does other work.',
        )
