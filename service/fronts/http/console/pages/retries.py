"""The action that makes one of a group's retrying and postponed messages due now, or all of them."""

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.unfinished import PLACE, Place
from tallymq.service.fronts.http.console.actions import Progress
from tallymq.service.fronts.http.console.pages.groups import get_group
from tallymq.service.fronts.http.console.pages.topics import get_topic
from tallymq.service.fronts.http.console.visit import Action, Done, Page, Prompt, Visit, url


async def _is_waiting(visit: Visit) -> bool:
    """Return whether the message that the arguments name waits for its next attempt."""
    topic = (await get_topic(visit, "topic")).topic
    time_ms, offset = (visit.number(name, most=2**63 - 2) for name in ("time", "offset"))
    place = PLACE.pack(*Place(time_ms, topic.id, visit.number("queue"), offset))
    request = pb.ListUnfinishedMessagesRequest(group=visit.text("name"), topic=topic.name, after=place, limit=1)
    reply = await visit.admin.list_unfinished_messages(request, visit.principal)
    wanted = visit.parsed("id", parsing.identity, b"")
    # If a shard does not answer, the retry will say so.
    return bool(reply.missing_shards) or any(
        each.message_id == wanted and each.next_attempt_time_ms for each in reply.messages
    )


async def _ask(visit: Visit) -> Prompt | Done:
    reply = await get_group(visit)
    group, back = reply.group, url("group", name=reply.group.name)
    if visit.text("id"):
        subject = f"Message {visit.text('id')}"
        if not await _is_waiting(visit):
            return Done(back, f"{subject} no longer waits for a retry.", "warn")
    else:
        waiting = sum(each.waiting for each in group.queues)
        subject = f"All retrying and postponed messages, at present up to {waiting:,},"
        if not waiting and not reply.missing_shards:
            return Done(back, "No message waits for a retry.", "warn")
    plan = [
        f"{subject} will be due now. Key order and attempts stay as they are.",
        "Fix the cause first: a message that fails again has used another attempt.",
    ]
    hidden = visit.kept("name", "topic", "queue", "offset", "time", "id")
    return Prompt(f"Retry in {group.name}", "Retry now", back, plan, hidden=hidden)


async def _requests(visit: Visit) -> tuple[list[pb.RetryMessagesRequest], bool]:
    """Return a request for each queue with something to retry, and whether all shards have answered."""
    name = visit.text("name")
    if visit.text("id"):
        request = pb.RetryMessagesRequest(
            group=name,
            topic=visit.text("topic"),
            queue=visit.number("queue"),
            message_id=visit.parsed("id", parsing.identity, b""),
            first_offset=visit.number("offset", most=2**63 - 2),
        )
        request.end_offset = request.first_offset + 1
        return [request], True
    reply = await get_group(visit)
    requests = [
        pb.RetryMessagesRequest(group=name, topic=each.topic, queue=each.queue, end_offset=each.end_offset)
        for each in reply.group.queues
        if each.waiting
    ]
    return requests, not reply.missing_shards


async def _run(visit: Visit) -> Done:
    requests, is_whole = await _requests(visit)
    progress = Progress("message")
    with progress.reported():
        while requests:
            reply = await visit.admin.retry_messages(requests[-1], visit.principal)
            progress.count += reply.messages
            if reply.HasField("next_offset"):
                requests[-1].first_offset = reply.next_offset
            else:
                requests.pop()
            if progress.must_stop:
                break
    message = f"Made {progress} due now." if progress.count else "Nothing was changed: no message was waiting."
    return progress.done(url("group", name=visit.text("name")), message, is_complete=is_whole and not requests)


ROUTES: tuple[Page | Action, ...] = (Action("group/retry", "groups", _ask, _run),)
