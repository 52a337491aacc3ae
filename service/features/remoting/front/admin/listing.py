"""Lists and tables that several replies have."""

from collections.abc import Mapping, Sequence

import msgspec

from tallymq.proto.broker_logic.validation import LIMIT_MAX, check_items
from tallymq.service.core.admin.groups.handlers import GroupAdmin, ListedGroup
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.remoting.front.call import Answer, Call

LISTED_MAX = 25_000
"""So many topics and as many groups fit a client's largest frame."""


async def all_topics(core: Core, call: Call) -> list[str]:
    """Return the names of the topics that the caller may see. Raises Refused."""
    found: list[str] = []
    while page := await core.forwarding.call(TopicAdmin.list_topics, call.principal, max(found, default=""), LIMIT_MAX):
        found += [each.name for each in page]
        check_items(len(found), 0, LISTED_MAX, "the list of topics")
    return found


async def all_groups(core: Core, call: Call) -> dict[str, ListedGroup]:
    """Return the groups that the caller may see. Raises Refused."""
    found: dict[str, ListedGroup] = {}
    while page := await core.forwarding.call(GroupAdmin.list_groups, call.principal, max(found, default=""), LIMIT_MAX):
        found |= page
        check_items(len(found), 0, LISTED_MAX, "the list of groups")
    return found


def require_all_shards(missing: Sequence[int]) -> None:
    """Refuse to answer in part, because the protocol cannot say that queues are left out."""
    if missing:
        raise Refused(Error.NOT_LEADER, f"shard {missing[0]} has no leader")


def offset_table(call: Call, values: Mapping[tuple[str, int], object]) -> Answer:
    """Return a value for each topic and queue. RocketMQ's JSON has objects as the keys of this map."""
    encode, broker = msgspec.json.encode, call.client.cluster
    pairs = [
        encode({"brokerName": broker, "queueId": queue, "topic": topic}) + b":" + encode(value)
        for (topic, queue), value in values.items()
    ]
    return Answer(body=b'{"offsetTable":{%b}}' % b",".join(pairs))
