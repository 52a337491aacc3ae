"""`queryMsgByKey`, `queryMsgByUniqueKey` and `queryMsgById`. Keys have no index, so the first two scan the topic."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing
from dataclasses import replace

from tallymq.proto.broker_logic.model import Delivered
from tallymq.proto.broker_logic.search import Search
from tallymq.proto.broker_logic.validation import TIME_MS_MAX
from tallymq.service.core.admin.groups.replay import ReplayAdmin
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.core.api import Core
from tallymq.service.features.remoting.front.call import Answer, Call
from tallymq.service.features.remoting.front.codes import Rejected, Reply
from tallymq.service.features.remoting.front.consuming import REPLY_BYTES_MAX
from tallymq.service.features.remoting.front.outgoing import encode_delivery, split_log_offset

FOUND_MAX = 64
SCAN_S = 15.0
"""Clients wait for 18 s."""


class MessageRequests:
    """The methods raise Refused or Rejected."""

    def __init__(self, core: Core) -> None:
        self._forwarding = core.forwarding

    async def find(self, call: Call) -> Answer:
        """Return the messages with a key or an id that became visible within a period."""
        given, key = call.fields.get("topic", ""), call.fields.get("key", "")
        if not key:
            raise Rejected(Reply.ERROR, "The key is missing.")
        most = min(max(call.number("maxNum", FOUND_MAX), 1), FOUND_MAX)
        since_ms = min(max(call.number("beginTimestamp", 0), 0), TIME_MS_MAX)
        search, found = Search(call.topic(given), 0, key, since_ms, records_max=most), list[bytes]()
        try:
            async with asyncio.timeout(SCAN_S), aclosing(self._scan(call, search)) as matches:
                async for match in matches:
                    found += encode_delivery(match, call.client.where(given, match.queue))
                    if len(found) >= most or sum(map(len, found)) >= REPLY_BYTES_MAX:
                        break
        except TimeoutError:
            if not found:
                raise Rejected(Reply.BUSY, "The scan did not finish. Use `tallymq message find`.") from None
        fields = {
            "indexLastUpdateTimestamp": str(self._forwarding.directory.clock_ms()),
            "indexLastUpdatePhyoffset": "0",
        }
        return Answer(fields, b"".join(found), Reply.OK if found else Reply.NO_OFFSET)

    async def at_offset(self, call: Call) -> Answer:
        """Return the message with an offset id. That is unique only within a topic, which 4.x clients do not name."""
        given, (queue, offset) = call.fields.get("topic", ""), split_log_offset(call.number("offset"))
        browse = self._forwarding.call.bind(TopicAdmin.browse)
        found, _ = await browse(call.principal, call.topic(given), queue, offset=offset, records_max=1)
        if not found or found[0].first_offset != offset:
            raise Rejected(Reply.ERROR, "The topic has no message at this offset.")
        return Answer(body=b"".join(encode_delivery(found[0], call.client.where(given, queue))))

    async def _scan(self, call: Call, search: Search) -> AsyncGenerator[Delivered]:
        until_ms = call.number("endTimestamp", TIME_MS_MAX)
        for queue, shard in enumerate((await self._forwarding.topic(call.principal, search.topic)).queue_shards):
            find, offset, end = self._forwarding.leader(shard).bind(ReplayAdmin.find_messages), 0, 1 << 63
            while offset < end:
                page = await find(call.principal, replace(search, queue=queue, offset=offset))
                # The end is that of the first page, so that the scan of a busy queue ends too.
                offset, end = page.next_offset, min(end, page.end_offset)
                for each in page.deliveries:
                    if each.visible_time_ms <= until_ms:
                        yield each
