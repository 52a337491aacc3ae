"""Carries a stored session into a new epoch, in which new messages reuse the offsets of lost ones."""

from tallymq.proto.broker_logic.broadcast import ReadOptions
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.features.mqtt.feeds import GONE
from tallymq.service.features.mqtt.model import Place, Progress


async def carry_over(core: Core, principal: Principal, progress: Progress) -> None:
    """Move positions back to where the epoch began, and void the lost messages in flight. Raises Refused."""
    epoch = core.forwarding.directory.epoch()
    for topic in [name for name, position in progress.positions.items() if position.epoch < epoch]:
        try:
            start = await core.broadcasts.start(principal, ReadOptions(topic, start_at_ms=epoch))
        except Refused as refused:
            if refused.name not in (*GONE, Error.PERMISSION_DENIED):
                raise
            continue
        for positions in (progress.positions, *[each.starts for each in progress.subscriptions]):
            if topic in positions:
                positions[topic] = positions[topic].carried_into(start)
        ends = dict(enumerate(start.offsets))
        for each in progress.in_flight:
            if each.place.topic_id == start.topic_id and each.place.offset >= ends.get(each.place.queue, 0):
                each.place = Place(topic)
