"""The message browser, one message, and test publishing."""

import asyncio
import heapq
import re
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress

from tallymq._base.compression import plain_body
from tallymq._base.formats import size_text
from tallymq.exceptions import DecodeError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.dead_letters import PLACE, Place
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.simple.model import Message
from tallymq.service.fronts.http.console import FORM_BYTES_MAX
from tallymq.service.fronts.http.console.formats import now_ms
from tallymq.service.fronts.http.console.pages.topics import get_topic
from tallymq.service.fronts.http.console.survey import ANSWER_S_MAX
from tallymq.service.fronts.http.console.visit import (
    ROWS,
    Action,
    Done,
    Download,
    Field,
    Page,
    Prompt,
    View,
    Visit,
    invalid,
    url,
)
from tallymq.service.fronts.http.deliveries import Listed, listed

MERGED_QUEUES_MAX = 16
"""A topic with more queues that hold messages is browsed one queue at a time."""
READ_BYTES = 4 << 20
"""About how much one page reads: with large messages it has fewer rows."""
RECENT_MS = (10_000, 86_400_000)
"""Where a message is looked for by its id: among the very newest, which a busy queue needs, and then in a day's."""

_ENDS = re.compile(r"(?:[0-9]{1,4}-[0-9]{1,19}(?:\.|$))*")


async def _browse(visit: Visit) -> View:
    reply = await get_topic(visit, "topic")
    filled = [each for each in reply.topic.queues if each.next_offset > each.first_offset]
    can_merge = len(filled) <= MERGED_QUEUES_MAX
    chosen = visit.number("queue") if visit.text("queue") else None if can_merge else filled[0].queue
    queues = [each for each in filled if chosen in (None, each.queue)]
    ends = _ends(visit, queues, chosen)
    reads = await asyncio.gather(*(_read(visit, each, ends[each.queue], len(queues)) for each in queues))
    # A queue may have more messages that are older than those read, and yet newer than another queue's.
    horizon_ms = max((found[-1].time_ms for found, start, more in reads if more and found), default=0)
    merged = heapq.merge(*(found for found, _, _ in reads), key=lambda each: each.time_ms, reverse=True)
    messages = [each for each in merged if each.time_ms >= horizon_ms][:ROWS]
    for queue, (found, start, _) in zip(queues, reads, strict=True):
        shown = [each.offset for each in messages if each.queue == queue.queue]
        ends[queue.queue] = start if len(shown) == len(found) else min(shown, default=ends[queue.queue])
    has_older = any(ends[each.queue] > each.first_offset for each in queues)
    older = ".".join(f"{queue}-{end}" for queue, end in ends.items()) if has_older else ""
    shown_values = {"messages": messages, "queue": chosen, "can_merge": can_merge, "older": older}
    return View("messages.html", {"reply": reply, "topic": reply.topic, **shown_values})


def _ends(visit: Visit, queues: list[pb.Queue], chosen: int | None) -> dict[int, int]:
    """Return the offset below which each queue is read."""
    if not _ENDS.fullmatch(text := visit.text("before")):
        raise invalid("This is not the address of a page of messages.")
    given = {int(queue): int(end) for queue, end in re.findall(r"([0-9]+)-([0-9]+)", text)}
    if visit.text("offset"):
        if chosen is None:
            raise invalid("An offset needs a queue: choose one.")
        given = {chosen: visit.number("offset", most=2**63 - 1) + 1}
    return {each.queue: min(each.next_offset, given.get(each.queue, 0 if given else 2**63)) for each in queues}


async def _read(visit: Visit, queue: pb.Queue, end: int, shares: int) -> tuple[list[Listed], int, bool]:
    """Return a queue's last messages below `end`, newest first, where they start, and whether there are older ones."""
    average_bytes = queue.record_bytes // (queue.next_offset - queue.first_offset) + 1
    count = min(max(READ_BYTES // shares // average_bytes, 1), ROWS)
    start = offset = max(end - count, queue.first_offset)
    found: list[Listed] = []
    while offset < end:
        # If a reply is cut short by its size, only the newest part is kept.
        request = pb.BrowseRequest(
            topic=visit.text("topic"), queue=queue.queue, offset=offset, records_max=end - offset
        )
        reply = await visit.admin.browse(request, visit.principal)
        if reply.next_offset <= offset:
            break
        start, offset = offset, reply.next_offset
        found = [each for each in listed(reply.deliveries) if each.offset < end]
    return found[::-1], min(start, end), queue.first_offset < start < end


async def get_message(visit: Visit) -> pb.GetMessageReply:
    """Return the message that the argument `id` names."""
    request = pb.GetMessageRequest(message_id=visit.parsed("id", parsing.identity, b""))
    return await visit.admin.get_message(request, visit.principal)


async def _find(visit: Visit) -> pb.GetMessageReply:
    """Return a message by its id or, because ids are forgotten long before messages, by its place."""
    try:
        return await get_message(visit)
    except Refused as refused:
        if refused.name != Error.UNKNOWN_MESSAGE or not visit.text("offset"):
            raise
        topic, queue, offset = visit.text("topic"), visit.number("queue"), visit.number("offset", most=2**63 - 2)
        found: Sequence[Listed | pb.DeadLetter]
        if group := visit.text("group"):
            place = letter_place(queue, offset)
            letter = pb.BrowseDeadLettersRequest(group=group, topic=topic, after=place, unchecked=True)
            found = (await visit.admin.browse_dead_letters(letter, visit.principal)).dead_letters
        else:
            request = pb.BrowseRequest(topic=topic, queue=queue, offset=offset, records_max=1)
            found = listed((await visit.admin.browse(request, visit.principal)).deliveries)
        if not found or found[0].message_id != visit.parsed("id", parsing.identity, b""):
            raise
        return pb.GetMessageReply(topic=topic, queue=queue, record=found[0].record)


def letter_place(queue: int, offset: int) -> bytes:
    """Return the `after` that selects only the dead letter at an offset, which saves a scan for its id."""
    return PLACE.pack(*Place(secrets.randbits(63) + 1, queue, offset, stop=offset + 1))


async def _show(visit: Visit) -> View | Done:
    reply = await _find(visit)
    if reply.HasField("transaction") and visit.may("describe", "producer_group", reply.transaction.producer_group):
        return Done(url("transaction", id=visit.text("id")))
    place = visit.kept("id", "group", "topic", "queue", "offset")
    shown = {"message": reply, "id": visit.text("id").lower(), "place": place, "visible": await _locate(visit, reply)}
    return View("message.html", shown)


async def _locate(visit: Visit, message: pb.GetMessageReply) -> Listed | pb.TracedMessage | None:
    """Return a message's offset and time, or None if one look at its place or at the newest messages misses it."""
    identity, topic, queue = visit.parsed("id", parsing.identity, b""), message.topic, message.queue
    found: list[Listed | pb.TracedMessage] = []
    with suppress(Refused, TimeoutError):
        async with asyncio.timeout(ANSWER_S_MAX):
            if visit.text("offset"):
                offset = visit.number("offset", most=2**63 - 2)
                request = pb.BrowseRequest(topic=topic, queue=queue, offset=offset, records_max=1)
                found += listed((await visit.admin.browse(request, visit.principal)).deliveries)
            for age_ms in () if found else RECENT_MS:
                trace = pb.TraceQueueRequest(
                    topic=topic, queue=queue, key=identity.hex(), id_only=True, since_time_ms=now_ms() - age_ms
                )
                traced = (await visit.admin.trace_queue(trace, visit.principal)).messages
                if found := [each for each in traced if each.HasField("offset")]:
                    break
    return next((each for each in found if each.message_id == identity), None)


async def _download(visit: Visit) -> Download:
    record = (await _find(visit)).record
    try:
        return Download(f"{visit.text('id')}.bin", await asyncio.to_thread(plain_body, record))
    except DecodeError:
        return Download(f"{visit.text('id')}.compressed", record.body)


async def _ask_publish(visit: Visit) -> Prompt:
    topic = (await get_topic(visit, "topic")).topic
    fields = (
        Field("body", "Body", help=f"The whole form takes {size_text(FORM_BYTES_MAX)}, URL-encoded.", kind="textarea"),
        Field("key", "Key", help="Messages with the same key share a queue.", required=bool(topic.settings.order)),
        Field("tag", "Tag"),
        Field("headers", "Headers", help="One NAME=VALUE on each line.", kind="textarea"),
    )
    return Prompt(
        f"Publish to {topic.name}",
        "Publish",
        url("messages", topic=topic.name),
        ["This is a real message: every consumer group of the topic will receive it."],
        fields,
        # With the request id, submitting the form twice stores one message.
        {"topic": topic.name, "request_id": f"console-{secrets.token_hex(16)}"},
    )


async def _publish(visit: Visit) -> Done:
    # Browsers send each line break as CR LF.
    body = visit.arguments.get("body", "").replace("\r\n", "\n").encode()
    # Outer spaces belong to a key.
    key = visit.arguments.get("key", "")
    message = Message(visit.text("topic"), body, key, visit.text("tag"), _headers(visit.text("headers")))
    sent = await visit.core.simple.send(visit.principal, [message], request_id=visit.text("request_id"))
    identifier = sent.message_ids[0]
    may_read = visit.may("browse", "topic", message.topic)
    target = url("message", id=identifier) if may_read else url("topic", name=message.topic)
    return Done(target, f"Published message {identifier}.")


def _headers(text: str) -> Mapping[str, str]:
    pairs = [line.partition("=") for line in text.splitlines() if line.strip()]
    if not all(equals and name.strip() for name, equals, _ in pairs):
        raise invalid("Headers: write one NAME=VALUE on each line.")
    headers: dict[str, str] = {}
    for name, _, value in pairs:
        if name.strip() in headers:
            raise invalid(f"Headers: {name.strip()} is given twice, and a header has one value.")
        headers[name.strip()] = value.strip()
    return headers


ROUTES: tuple[Page | Action, ...] = (
    Page("messages", "topics", _browse, ("queue", "offset")),
    Page("message", "topics", _show),
    Page("message/body", "topics", _download),
    Action("topic/publish", "topics", _ask_publish, _publish),
)
