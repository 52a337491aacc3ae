"""The settings that a client gets in answer to its own, and then obeys."""

import asyncio
from contextlib import suppress

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.proto.broker_logic.groups import GroupSettings, with_defaults
from tallymq.service.core.admin.groups.handlers import GroupAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.core.lifecycle import deadline
from tallymq.service.fronts.rocketmq.calls import Call
from tallymq.service.fronts.rocketmq.consuming import POLLING_MS_DEFAULT
from tallymq.service.fronts.rocketmq.messages import BODY_BYTES_MAX, duration, milliseconds
from tallymq.service.fronts.rocketmq.status import Rejected

BATCH_SIZE = 32
LOOKUP_S_MIN, LOOKUP_S_MAX = 1.0, 8.0
"""A push consumer fails to start if the answer is late, so its group is looked up within its request timeout."""
_SENDING = pb.RetryPolicy(
    max_attempts=3,
    exponential_backoff=pb.ExponentialBackoff(initial=duration(100), max=duration(1_000), multiplier=2),
)


async def answer(core: Core, call: Call, given: pb.Settings) -> pb.Settings:
    """Return the settings for a client. Raises Rejected."""
    kind = given.client_type
    settings = pb.Settings(client_type=kind, metric=pb.Metric(on=False))
    if kind in (pb.PULL_CONSUMER, pb.LITE_PUSH_CONSUMER, pb.LITE_SIMPLE_CONSUMER):
        raise Rejected(pb.NOT_IMPLEMENTED, "TallyMQ serves producers, simple consumers and push consumers.")
    if given.HasField("publishing"):
        settings.publishing.max_body_size, settings.publishing.validate_message_type = BODY_BYTES_MAX, True
        settings.backoff_policy.CopyFrom(_SENDING)
        return settings
    if not given.HasField("subscription"):
        raise Rejected(pb.UNRECOGNIZED_CLIENT_TYPE, "The settings are neither a producer's nor a consumer's.")
    group, entries = call.names.group(given.subscription.group), given.subscription.subscriptions
    topics = [call.names.topic(each.topic) for each in entries if not call.names.dead_letter_group(each.topic)]
    is_fifo, policy = False, with_defaults(group, GroupSettings())
    if kind == pb.PUSH_CONSUMER:
        lookup_s = min(max(milliseconds(given.request_timeout) / 1_000, LOOKUP_S_MIN), LOOKUP_S_MAX)
        # The defaults are safe: the server keeps a key's order and limits the attempts in any case.
        with suppress(Refused, TimeoutError), deadline(lookup_s):
            async with asyncio.timeout(lookup_s):
                ordered = [(await core.forwarding.topic(call.principal, each)).ordered_by_key for each in topics]
                policy = await _group_settings(core, call, group, topics) or policy
                is_fifo = 0 < sum(ordered) == len(entries)
    subscription = settings.subscription
    subscription.group.CopyFrom(given.subscription.group)
    subscription.fifo, subscription.receive_batch_size = is_fifo, BATCH_SIZE
    subscription.long_polling_timeout.CopyFrom(duration(POLLING_MS_DEFAULT))
    settings.backoff_policy.CopyFrom(_retry_policy(policy, given.user_agent.language))
    return settings


async def _group_settings(core: Core, call: Call, group: str, topics: list[str]) -> GroupSettings | None:
    """Return the settings that a group has on all these topics, or else its own, or None if it does not exist yet."""
    with ignoring(Error.UNKNOWN_GROUP):
        found = (await core.forwarding.call(GroupAdmin.get_group, call.principal, group)).group
        distinct = {found.topic_settings.get(each, found.default_settings) for each in topics}
        return distinct.pop() if len(distinct) == 1 else found.default_settings
    return None


def _retry_policy(group: GroupSettings, language: pb.Language) -> pb.RetryPolicy:
    """The Node.js client understands only an exponential backoff, and the Python client only a list."""
    least_ms, most_ms = max(group.backoff_ms_min, 1), max(group.backoff_ms_max, 1)
    if language == pb.NODE_JS:
        exponential = pb.ExponentialBackoff(initial=duration(least_ms), max=duration(most_ms), multiplier=2)
        return pb.RetryPolicy(max_attempts=group.attempts_max, exponential_backoff=exponential)
    steps = [least_ms << doublings for doublings in range(32) if least_ms << doublings < most_ms]
    listed = pb.CustomizedBackoff(next=map(duration, [*steps, most_ms]))
    return pb.RetryPolicy(max_attempts=group.attempts_max, customized_backoff=listed)
