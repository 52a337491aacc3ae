"""Moves a group's dead letters into the topic that stands for %DLQ%GROUP, while a client reads that topic.

Each reading group then has its own offsets, filter and retries, as in RocketMQ.
"""

import structlog
import xxhash

from tallymq.proto.broker_logic.rocketmq_properties import DEAD_ATTEMPTS, DEAD_TOPIC, ID
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.api import Core
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.compression import decompressed
from tallymq.service.core.simple.errors import outcomes
from tallymq.service.core.simple.model import Message, Received
from tallymq.service.core.simple.records import split_by_plain_size
from tallymq.service.features.remoting.front.names import DEAD_LETTER_SUFFIX, on_wire

AT_ONCE = 32
LEASE_MS = 30_000
"""A dead letter that could not be moved is tried again after this time."""

log = structlog.get_logger("tallymq.service.features.remoting.front")


async def move_dead_letters(core: Core, principal: Principal, topic: str) -> None:
    """Move some. Each is deleted only once its copy is stored. Raises Refused if the caller may not read them."""
    group, letters = topic.removesuffix(DEAD_LETTER_SUFFIX), core.simple.dead_letters

    async def move(letter: Received) -> None:
        death = f"{group} {letter.id} {letter.queue} {letter.offset} {letter.visible_time_ms}"
        await core.simple.send_one(principal, _copy(letter, topic), request_id=xxhash.xxh128_hexdigest(death.encode()))
        await letters.delete(principal, letter.receipt)

    leased = await letters.receive(principal, group, max_messages=AT_ONCE, wait_ms=0, lease_ms=LEASE_MS)
    found, surplus = split_by_plain_size(leased)
    letters.release_soon(principal, surplus)
    if errors := [each for each in await outcomes(list(map(move, found))) if isinstance(each, Refused)]:
        log.warning("dead letters were not moved", topic=topic, count=len(errors), error=errors[0].name)
        if errors[0].name == Error.PERMISSION_DENIED:
            raise errors[0]


def _copy(letter: Received, topic: str) -> Message:
    body = decompressed(letter) if letter.compression else letter.body
    if body is None:
        raise Refused(Error.BATCH_TOO_LARGE, "the body cannot be decompressed")
    headers = {ID: letter.id, **letter.headers, DEAD_TOPIC: on_wire(letter.topic), DEAD_ATTEMPTS: str(letter.attempt)}
    extras = letter.extras
    return Message(topic, body, letter.key, letter.tag, headers, 0, letter.priority, extras.keys, extras.born_time_ms)
