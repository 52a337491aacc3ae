"""Creates a topic at its first use, for both of RocketMQ's protocols. The caller's grants and quotas apply."""

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.txn.model.answers import TopicInfo

QUEUES_DEFAULT = 4
"""What RocketMQ's producers ask for."""


async def find_topic(core: Core, principal: Principal, name: str) -> TopicInfo | None:
    """Return a topic, or None if it does not exist. Raises Refused."""
    try:
        return await core.forwarding.topic(principal, name)
    except Refused as error:
        if error.name != Error.UNKNOWN_TOPIC:
            raise
        return None


async def ensure_topic(
    core: Core, principal: Principal, name: str, queues: int, *, ordered_by_key: bool = False
) -> TopicInfo:
    """Return a topic, after creating it like this if it does not exist. Raises Refused."""
    if (found := await find_topic(core, principal, name)) is not None:
        return found
    try:
        await core.forwarding.call(TopicAdmin.create_topic, principal, name, queues, ordered_by_key=ordered_by_key)
    except Refused:
        # Another caller may have been faster, with other settings or with the last topic of the quota.
        if await find_topic(core, principal, name) is None:
            raise
    return await core.forwarding.topic(principal, name)
