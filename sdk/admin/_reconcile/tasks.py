"""Reads the tasks of a Celery queue. Only an `InboxTask` writes a row, so only that kind can count as lost."""

from typing import NamedTuple

import msgspec

from tallymq._base.compression import plain_body
from tallymq._consume.received import message_of
from tallymq._pruning.pruning import Call
from tallymq.exceptions import DecodeError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.headers import INBOX_TASK_HEADER

PAGE, SAMPLE = 1_000, 10


class Task(NamedTuple):
    """A message of Celery. `is_marked` says that its sender knew it as an `InboxTask`."""

    message_id: bytes
    name: str | None
    is_marked: bool


class _Headers(msgspec.Struct):
    task: str | None = None
    marked: str | None = msgspec.field(default=None, name=INBOX_TASK_HEADER)


class _Properties(msgspec.Struct):
    delivery_info: dict[str, object]


class _Payload(msgspec.Struct):
    headers: _Headers
    properties: _Properties


async def is_task_queue(call: Call, group: str, topic: pb.Topic) -> bool:
    """Return whether Celery's workers consume the topic as this group."""
    if topic.name.startswith(f"{group}."):
        for queue in range(len(topic.queue_shards)):
            if _tasks_in(
                await call(pb.BrowseRequest(topic=topic.name, queue=queue, records_max=SAMPLE), pb.BrowseReply)
            ):
                return True
    return False


async def read_tasks(call: Call, topic: str, queue: int, offset: int, end: int) -> list[Task]:
    """Return the tasks at these offsets."""
    tasks: list[Task] = []
    while offset < end:
        request = pb.BrowseRequest(topic=topic, queue=queue, offset=offset, records_max=min(PAGE, end - offset))
        page = await call(request, pb.BrowseReply)
        tasks += _tasks_in(page)
        offset = page.next_offset if page.next_offset > offset else end
    return tasks


def _tasks_in(page: pb.BrowseReply) -> list[Task]:
    tasks = []
    for delivery in page.deliveries:
        for number, record in enumerate(delivery.records.records):
            try:
                headers = msgspec.json.decode(plain_body(record), type=_Payload).headers
            except msgspec.DecodeError, DecodeError, UnicodeError, RecursionError:
                continue
            # A task may pass its headers on to another.
            is_marked = headers.marked is not None and headers.task in (None, headers.marked)
            tasks.append(Task(bytes.fromhex(message_of(delivery, number, record).id), headers.task, is_marked))
    return tasks
