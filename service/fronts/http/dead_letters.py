"""Joins the pages of the dead letter calls, which cover one queue each, so that one request usually does the job."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.dead_letters import PLACE, REPLY_BYTES_MAX, AnyRequest, Place
from tallymq.proto.broker_logic.validation import LIMIT_DEFAULT
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused

PAGES_MAX = 64
FOLLOW_S = 2.0
"""No further page is started after this time, because each may take seconds to check for overtaken dead letters."""

Reply = pb.BrowseDeadLettersReply | pb.HandledDeadLetters


async def across_queues(
    handler: Callable[[Any, Principal], Awaitable[Reply]], request: AnyRequest, principal: Principal
) -> Reply:
    """Follow `next` until the request's limit is reached. A request for one fixed page gets only that."""
    now_s = asyncio.get_running_loop().time
    until_s = now_s() + FOLLOW_S
    limit, total = request.limit or LIMIT_DEFAULT, await handler(request, principal)
    is_fixed = bool(request.after and Place(*PLACE.unpack(request.after)).stop)
    for _ in range(0 if is_fixed else PAGES_MAX - 1):
        if not total.next or _count(total) >= limit or total.ByteSize() > REPLY_BYTES_MAX or now_s() > until_s:
            break
        request.after, request.limit = total.next, limit - _count(total)
        try:
            page = await handler(request, principal)
        except Refused:
            # Report what is done. The caller meets the error when it follows `next`.
            break
        total.next = page.next
        if isinstance(total, pb.HandledDeadLetters) and isinstance(page, pb.HandledDeadLetters):
            total.count, total.page, total.checked = total.count + page.count, b"", total.checked and page.checked
            total.overtaken_ids.extend(page.overtaken_ids)
            total.maybe_overtaken_ids.extend(page.maybe_overtaken_ids)
        elif isinstance(total, pb.BrowseDeadLettersReply) and isinstance(page, pb.BrowseDeadLettersReply):
            total.dead_letters.extend(page.dead_letters)
    return total


def _count(reply: Reply) -> int:
    """Return how many dead letters a reply covers, including those that were left out."""
    if isinstance(reply, pb.BrowseDeadLettersReply):
        return len(reply.dead_letters)
    if reply.left_out:
        return reply.count + len(reply.overtaken_ids) + len(reply.maybe_overtaken_ids)
    return reply.count
