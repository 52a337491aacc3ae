"""A group's rate in requests and replies. Servers before 0.7.0 know only whole messages per second."""

from __future__ import annotations

from collections.abc import Awaitable

from tallymq.exceptions import ConfigurationError, Refused, refusal_error
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.refusals import Error

_NEEDS_UPGRADE = "A rate per minute or hour needs TallyMQ 0.7.0 on every node and gateway."


def rate_options(text: str) -> pb.GroupOptions:
    """Return the options that set a rate such as "20/m". Raises ConfigurationError."""
    try:
        return pb.GroupOptions(**parsing.group_rate(text).fields())
    except parsing.ParseError as error:
        raise ConfigurationError(f"max_rate: {error}") from None


async def confirm_hourly_rate(
    request: pb.UpdateGroupRequest, call: Awaitable[pb.UpdateGroupReply]
) -> pb.UpdateGroupReply:
    """Return the reply to a request with `max_rate_per_hour`, or raise UPGRADE_UNFINISHED if a server is too old."""
    try:
        reply = await call
    except Refused as error:
        if error.name == Error.MALFORMED_REQUEST:
            # A newer server has forwarded the option to an older leader.
            raise refusal_error(Error.UPGRADE_UNFINISHED, _NEEDS_UPGRADE) from error
        raise
    by_topic = {each.topic: each.options for each in reply.group.topic_options}
    # The reply leaves out a topic that the caller may not see.
    stored = by_topic.get(request.topic) if request.topic else reply.group.options
    if stored is not None and not stored.max_rate_per_hour:
        rounded = f"The group was changed, but its limit is {request.options.max_rate:,}/s."
        raise refusal_error(Error.UPGRADE_UNFINISHED, f"{_NEEDS_UPGRADE} {rounded}")
    return reply
