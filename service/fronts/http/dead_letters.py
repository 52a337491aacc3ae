"""Joins the pages of the dead letter calls, which cover one queue each, so that one request usually does the job."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.dead_letters import PLACE, REPLY_BYTES_MAX, AnyRequest, Place
from tallymq.proto.broker_logic.validation import LIMIT_DEFAULT
from tallymq.service.core.access import Principal
from tallymq.service.core.errors import Refused

PAGES_MAX = 64

Reply = pb.BrowseDeadLettersReply | pb.HandledDeadLetters


async def across_queues(
    handler: Callable[[Any, Principal], Awaitable[Reply]], request: AnyRequest, principal: Principal
) -> Reply:
    """Follow `next` until the request's limit is reached. A request for one fixed page gets only that."""
    limit, total = request.limit or LIMIT_DEFAULT, await handler(request, principal)
    is_fixed = bool(request.after and Place(*PLACE.unpack(request.after)).stop)
    for _ in range(0 if is_fixed else PAGES_MAX - 1):
        if not total.next or _count(total) == limit or total.ByteSize() > REPLY_BYTES_MAX:
            break
        request.after, request.limit = total.next, limit - _count(total)
        try:
            page = await handler(request, principal)
        except Refused:
            # Report what is done. The caller meets the error when it follows `next`.
            break
        total.next = page.next
        if isinstance(total, pb.HandledDeadLetters):
            total.count, total.page = total.count + _count(page), b""
        elif isinstance(page, pb.BrowseDeadLettersReply):
            total.dead_letters.extend(page.dead_letters)
    return total


def _count(reply: Reply) -> int:
    return reply.count if isinstance(reply, pb.HandledDeadLetters) else len(reply.dead_letters)
