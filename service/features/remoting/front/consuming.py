"""Pulls, offsets, send-backs and queue locks, which the queues' leaders serve.

Retries come back in their own queue, so the one queue of a group's %RETRY% topic is always empty.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from itertools import chain, count

import msgspec
from msgspec.structs import replace

from tallymq.proto.broker_logic.broadcast import ReadOptions
from tallymq.proto.broker_logic.filters import Filter, long_matcher_of
from tallymq.proto.broker_logic.validation import QUEUE_COUNT_MAX, TIME_MS_MAX, check_items
from tallymq.service.core.admin.groups.handlers import GroupAdmin
from tallymq.service.core.api import Core
from tallymq.service.core.bounded import Bounded
from tallymq.service.core.consume.queue_reads import QueueReads
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.forwarding.broker import STALE_TOPIC
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.simple.errors import outcomes
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.codes import Code, Rejected, Reply
from tallymq.service.features.remoting.front.dead_letters import move_dead_letters
from tallymq.service.features.remoting.front.frames import CPP
from tallymq.service.features.remoting.front.incoming import POSITION, number_of
from tallymq.service.features.remoting.front.names import DEAD_LETTERS, RETRY, spellings, with_namespace_of
from tallymq.service.features.remoting.front.outgoing import (
    MARK_MASK,
    Where,
    encode_delivery,
    split_log_offset,
    topic_mark,
)
from tallymq.service.features.remoting.front.topics import Topics
from tallymq.service.features.remoting.model import DELAY_LEVELS_S, Place, Pull, Pulled
from tallymq.service.features.remoting.operations import OPERATIONS
from tallymq.service.features.remoting.queues import Queues
from tallymq.service.fronts.rocketmq.selectors import filter_for

HAS_COMMIT, MAY_WAIT, HAS_FILTER, IS_LITE = 1, 2, 4, 16
PULLS_MAX = 4_096
"""Open pulls of one connection."""
PULL_MESSAGES_MAX = 1_000
OWN_PULL_MESSAGES_MAX = 32
"""RocketMQ's limit, on which an application that pulls by itself may rely."""
PULL_BYTES_MAX = 1 << 20
"""Stored bytes in a reply, unless its first message is larger."""
REPLY_BYTES_MAX = 4 << 20
"""The same after decompression."""
WAIT_MS_MAX = 20_000
DEAD_LETTER_WAIT_MS_MAX = 1_000
"""Dead letters are looked for at the start of each pull."""
TOOLS_GROUP = "TOOLS_CONSUMER"
"""The group with which mqadmin and the dashboard look at messages."""
REMEMBERED_MAX = 65_536
LATE_S = 4.0
"""A pull ends so long after its wait, even if its leader is silent or has changed. Clients wait for 30 s."""
RETRIES_DEFAULT, RETRIES_MAX = 16, (1 << 31) - 1


class _Queue(msgspec.Struct, rename="camel", frozen=True):
    topic: str
    broker_name: str
    queue_id: int


class _Locks(msgspec.Struct, rename="camel"):
    consumer_group: str
    client_id: str
    mq_set: list[_Queue] | None = None


def filter_in(kind: str, text: str) -> Filter | None:
    """Return the filter of a subscription. Raises Refused or Rejected."""
    if kind not in ("", "TAG", "SQL92"):
        raise Rejected(Reply.ILLEGAL_FILTER, "A filter's type must be TAG or SQL92.")
    selected = filter_for(text, is_sql=kind == "SQL92")
    return None if long_matcher_of(selected) is None else selected


class Consuming:
    """Handles the requests of consumers about queues."""

    def __init__(self, core: Core, topics: Topics, *, retries_overtake: bool) -> None:
        self._retries_overtake = retries_overtake
        self._core = core
        self._topics = topics
        self._last_reads = Bounded[tuple[int, str, str, int], tuple[int, int]](REMEMBERED_MAX)
        """By connection, group, topic and queue: the topic's id and the queue's end at the last read."""
        self._forwarding = core.forwarding
        queues = core.forwarding.call.using(OPERATIONS)
        self._pull = queues.bind(Queues.pull)
        self._stored_offset = queues.bind(Queues.stored_offset)
        self._commit_offset = queues.bind(Queues.commit_offset)
        self._send_back = queues.bind(Queues.send_back)
        self._lock_queue = queues.bind(Queues.lock_queue)

    async def pull(self, call: Call) -> Answer:
        """Return messages from an offset on, or wait for some."""
        client, offset, flags = call.client, call.number("queueOffset"), call.number("sysFlag", 0)
        wait_ms = min(max(call.number("suspendTimeoutMillis", 0), 0), WAIT_MS_MAX) if flags & MAY_WAIT else 0
        if client.wait_count >= PULLS_MAX:
            raise Refused(Error.TOO_MANY_STREAMS, f"a connection has at most {PULLS_MAX} open pulls")
        client.end_with_connection()
        if _is_about_retries(call):
            await asyncio.sleep(wait_ms / 1_000)
            return _pulled(Reply.NOTHING_NEW, offset, 0, offset)
        await client.check_quota()
        group, wanted = _wanted(call, offset, flags)
        if not self._retries_overtake:
            wanted = replace(wanted, connection=0)
        read = partial(self._read_dead_letters if _takes_dead_letters(call) else self._read, call, wanted, wait_ms)
        try:
            with deadline(wait_ms / 1_000 + LATE_S):
                async with asyncio.timeout(wait_ms / 1_000 + LATE_S):
                    found = await self._on(call, group, call.fields["topic"], call.number("queueId"), read)
        except TimeoutError:
            return _pulled(Reply.NOTHING_NEW, offset, 0, offset)
        if (found.deliveries or found.retries) and client.wire.is_congested:
            # Reading them again costs less than keeping them for a client that may never take them.
            found = Pulled([], offset, found.first_offset, found.end_offset)
            await client.wire.drained()
        return _answer(call, offset, found)

    async def stored_offset(self, call: Call) -> Answer:
        """Return where a group continues. A new one starts at 0 while the queue does, as in RocketMQ."""
        if _is_about_retries(call):
            return Answer({"offset": "0"})
        await call.client.wait_for_commits()
        stored, first = await self._on_named(call, partial(self._stored_offset, call.principal))
        consumer = call.client.consumers.get(_group(call))
        starts_at = consumer.starts_at if consumer else ""
        if stored is None and starts_at != "CONSUME_FROM_TIMESTAMP":
            stored = first if first == 0 or starts_at == "CONSUME_FROM_FIRST_OFFSET" else None
        if stored is None:
            return Answer(code=Reply.NO_OFFSET, remark="The group has no offset on this queue yet.")
        return Answer({"offset": str(stored)})

    async def commit_offset(self, call: Call) -> Answer:
        """Store a group's offset. A push consumer cannot seek, so a lower one from it is out of date."""
        consumer = call.client.consumers.get(_group(call))
        if not _is_about_retries(call) and (offset := call.number("commitOffset", -1)) >= 0:
            may_rewind = consumer is None or not consumer.is_push
            await self._on_named(
                call, partial(self._commit_offset, call.principal, offset=offset, may_rewind=may_rewind)
            )
        return Answer()

    async def queue_offset(self, call: Call) -> Answer:
        """Return a queue's first offset, its end, or its offset at a time."""
        if _is_about_retries(call):
            return Answer({"offset": "0"})
        time_ms = min(max(call.number("timestamp", 0), 1), TIME_MS_MAX) if call.code == Code.OFFSET_AT_TIME else 0

        def find(place: Place, shard: int) -> Awaitable[list[int]]:
            options = ReadOptions(place.topic, start_at_earliest=call.code == Code.FIRST_OFFSET, start_at_ms=time_ms)
            start_offsets = self._forwarding.call.bind(QueueReads.start_offsets)
            return start_offsets(call.principal, options, place.topic_id, shard, [place.queue])

        (offset,) = await self._on(call, "", call.fields.get("topic", ""), call.number("queueId"), find)
        return Answer({"offset": str(offset)})

    async def send_back(self, call: Call) -> Answer:
        """Retry a message that has failed, or make it a dead letter."""
        group, level = call.fields.get("group", ""), call.number("delayLevel", 0)
        retries_max = 0 if level < 0 else _retries_max(call)
        given, position = call.fields.get("originTopic"), call.number("offset")
        for topic in [given] if given else await self._marked_topics(call, call.group(group), position & MARK_MASK):
            await self._fail(call, group, topic, position, level, retries_max)
        return Answer()

    async def send_copy_back(self, call: Call, group: str, properties: Mapping[str, str]) -> None:
        """Like `send_back`, for a copy that is sent to %RETRY%: by an orderly consumer, or after a failed send-back."""
        if POSITION not in properties:
            raise Rejected(Reply.ILLEGAL_MESSAGE, f"{RETRY} topics take only messages that were consumed here.")
        # An orderly consumer retries in memory, so only it knows the count.
        retries_max = 0 if call.number("reconsumeTimes", 0) >= _retries_max(call) else _retries_max(call)
        position, level = number_of(properties[POSITION], POSITION), number_of(properties.get("DELAY", "0"), "DELAY")
        await self._fail(call, group, properties.get("RETRY_TOPIC", ""), position, level, retries_max)

    async def lock(self, call: Call) -> Answer:
        """Lock, or unlock, queues for an orderly consumer, and return those that it has."""
        asked, release = call.json(_Locks), call.code == Code.UNLOCK
        group, queues = call.group(asked.consumer_group), list(dict.fromkeys(asked.mq_set or ()))
        check_items(len(queues), 0, QUEUE_COUNT_MAX, "queues")
        if release:
            await call.client.wait_for_commits()
        change = partial(self._lock_queue, call.principal, client=asked.client_id, release=release)
        real = [each for each in queues if not each.topic.startswith(RETRY)]
        for each in real:
            call.topic(each.topic)
        results = await outcomes([self._on(call, group, each.topic, each.queue_id, change) for each in real])
        errors = [each for each in results if isinstance(each, Refused)]
        if errors and len(errors) == len(results):
            raise errors[0]
        lost = {each for each, result in zip(real, results, strict=True) if result is not True}
        return Answer(body=msgspec.json.encode({"lockOKMQSet": [each for each in queues if each not in lost]}))

    async def _read(self, call: Call, wanted: Pull, wait_ms: int, place: Place, shard: int) -> Pulled:
        if wanted.unfinished is not None:
            # A push consumer cannot seek. It is beyond the end only if the topic was restored or created again.
            return await self._pull(call.principal, place, shard, wanted, wait_ms)
        key = call.client.token, _group(call), place.topic, place.queue
        last = self._last_reads.get(key)
        # Any other offset beyond the end may stem from before a restore, or from an earlier topic of this name.
        is_seek = last is not None and last[0] == place.topic_id and last[1] < wanted.offset
        found = await self._pull(call.principal, place, shard, replace(wanted, overflows_to_end=is_seek), wait_ms)
        if not found.is_moved:
            self._last_reads.put(key, (place.topic_id, found.end_offset))
        return found

    async def _read_dead_letters(self, call: Call, wanted: Pull, wait_ms: int, place: Place, shard: int) -> Pulled:
        """Like `_read`, and move more dead letters once the consumer has shown that it may read, and has caught up."""
        found = await self._read(call, wanted, 0, place, shard)
        if found.next_offset != wanted.offset or found.retries:
            return found
        if wanted.offset == found.end_offset:
            await move_dead_letters(self._core, call.principal, place.topic)
        return await self._read(call, wanted, min(wait_ms, DEAD_LETTER_WAIT_MS_MAX), place, shard)

    async def _marked_topics(self, call: Call, group: str, mark: int) -> list[str]:
        """Return a group's topics with a mark. Should two share it, a needless retry is better than a missing one."""
        if consumer := call.client.consumers.get(group):
            topics = {each for each in consumer.filters if not each.startswith(RETRY)}
        else:
            status = await self._forwarding.call(GroupAdmin.get_group, call.principal, group)
            topics = {name for queue, _ in status.queues for name in spellings(queue.topic)}
        if not (marked := [each for each in topics if topic_mark(each) == mark]):
            raise Rejected(Reply.NO_TOPIC, "The request names no topic of the group.")
        return marked

    async def _fail(self, call: Call, group: str, topic: str, position: int, level: int, retries_max: int) -> None:
        queue, offset = split_log_offset(position & ~MARK_MASK if call.language == CPP else position)
        level = min(max(level, 0), len(DELAY_LEVELS_S))
        fail = partial(self._send_back, call.principal, offset=offset, level=level, retries_max=retries_max)
        await self._on(call, call.group(group), with_namespace_of(topic, group), queue, fail)

    async def _on_named[Result](self, call: Call, run: Callable[[Place, int], Awaitable[Result]]) -> Result:
        return await self._on(call, _group(call), call.fields.get("topic", ""), call.number("queueId"), run)

    async def _on[Result](
        self, call: Call, group: str, given: str, queue: int, run: Callable[[Place, int], Awaitable[Result]]
    ) -> Result:
        """Run an operation with the place and the shard of a queue. `given` is its topic's name on the wire."""
        topic = await self._topics.find(call, given)
        try:
            if not 0 <= queue < len(topic.queue_shards):
                raise Refused(Error.UNKNOWN_QUEUE, f"{topic.name} has {len(topic.queue_shards)} queues")
            return await run(Place(group, topic.name, topic.topic_id, queue), topic.queue_shards[queue])
        except Refused as error:
            if error.name in STALE_TOPIC or error.name == Error.TOPIC_NOT_READY:
                self._forwarding.directory.forget(topic.name)
            raise


def _is_about_retries(call: Call) -> bool:
    return call.fields.get("topic", "").startswith(RETRY)


def _takes_dead_letters(call: Call) -> bool:
    if not call.fields["topic"].startswith(DEAD_LETTERS):
        return False
    return _group(call) in call.client.consumers and _group(call) != TOOLS_GROUP


def _group(call: Call) -> str:
    return call.group(call.fields.get("consumerGroup", ""))


def _retries_max(call: Call) -> int:
    given = call.number("maxReconsumeTimes", -1)
    return RETRIES_DEFAULT if given < 0 else min(given, RETRIES_MAX)


def _wanted(call: Call, offset: int, flags: int) -> tuple[str, Pull]:
    """Return the group, which a broadcast consumer does without, and the read."""
    group, topic = _group(call), call.fields.get("topic", "")
    consumer = call.client.consumers.get(group)
    call.topic(topic)
    if flags & HAS_FILTER:
        stated = call.fields.get("expressionType", ""), call.fields.get("subscription", "")
    elif consumer is not None and topic in consumer.filters:
        stated = consumer.filters[topic]
    else:
        raise Rejected(Reply.NO_SUBSCRIPTION, "This server learns the subscription from the client's next heartbeat.")
    unfinished, connection = None, 0
    if consumer is not None and consumer.is_broadcast:
        group = ""
    elif consumer is not None and consumer.is_push:
        unfinished = min(call.number("commitOffset"), offset) if flags & HAS_COMMIT else offset
        connection = call.client.token if flags & HAS_COMMIT else 0
    is_buffered = call.code == Code.LITE_PULL or flags & IS_LITE or (consumer is not None and consumer.is_push)
    most = min(max(call.number("maxMsgNums"), 1), PULL_MESSAGES_MAX if is_buffered else OWN_PULL_MESSAGES_MAX)
    size = call.number("maxMsgBytes", 0)
    return group, Pull(
        offset, most, size if 0 < size < PULL_BYTES_MAX else PULL_BYTES_MAX, filter_in(*stated), unfinished, connection
    )


def _answer(call: Call, asked: int, found: Pulled) -> Answer:
    where = call.client.where(call.fields["topic"], call.number("queueId"))
    if call.language == CPP:
        where = where._replace(mark=topic_mark(call.fields["topic"]))
    encoded: list[bytes] = []
    size, next_offset = 0, found.next_offset
    numbered = (enumerate(encode_delivery(each, where), each.first_offset) for each in found.deliveries)
    for offset, message in chain.from_iterable(numbered):
        if (size := size + len(message)) > REPLY_BYTES_MAX and encoded:
            next_offset = offset
            break
        encoded.append(message)
    if found.retries:
        retries = _early_retries(found, where, min(call.number("commitOffset"), asked))
        if retries is None:
            # The leader takes the repeated pull for a lost reply, and adds no retries to it.
            return _pulled(Reply.PULL_AGAIN, asked, found.first_offset, found.end_offset)
        # Clients warn of a first message below the offset that they asked for, and take the last for the highest.
        encoded[1:1] = retries
    if found.is_moved or encoded:
        code = Reply.OFFSET_MOVED if found.is_moved else Reply.OK
    else:
        code = Reply.NOTHING_NEW if next_offset == asked else Reply.PULL_AGAIN
    return _pulled(code, next_offset, found.first_offset, found.end_offset, b"".join(encoded))


def _early_retries(found: Pulled, where: Where, unfinished: int) -> list[bytes] | None:
    """Encode them under the offsets just below `unfinished`. Return None if they are too large once decompressed."""
    shown, encoded, size = count(unfinished - sum([each.count for each in found.retries])), [], 0
    for message in chain.from_iterable(encode_delivery(each, where, shown) for each in found.retries):
        if (size := size + len(message)) > REPLY_BYTES_MAX:
            return None
        encoded.append(message)
    return encoded


def _pulled(code: Reply, next_offset: int, first: int, end: int, body: bytes = b"") -> Answer:
    offsets = {"nextBeginOffset": str(next_offset), "minOffset": str(first), "maxOffset": str(end)}
    return Answer(offsets | {"suggestWhichBrokerId": "0"}, body, code)
