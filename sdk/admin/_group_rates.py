"""A group's rate in requests and replies."""

from __future__ import annotations

from tallymq._transport.errors import too_old
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing


def rate_options(text: str) -> pb.GroupOptions:
    """Return the options that set a rate such as "20/m". Raises ConfigurationError."""
    try:
        return pb.GroupOptions(**parsing.group_rate(text).fields())
    except parsing.ParseError as error:
        raise ConfigurationError(f"max_rate: {error}") from None


def confirm_hourly_rate(request: pb.UpdateGroupRequest, group: pb.Group) -> None:
    """Raise UPGRADE_UNFINISHED if a server has ignored the request's `max_rate_per_hour`."""
    by_topic = {each.topic: each.options for each in group.topic_options}
    # The reply leaves out a topic that the caller may not see.
    stored = by_topic.get(request.topic) if request.topic else group.options
    if request.options.max_rate_per_hour and stored is not None and not stored.max_rate_per_hour:
        raise too_old(f"The group was changed, but the server has rounded its limit to {request.options.max_rate:,}/s.")
