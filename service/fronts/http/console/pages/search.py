"""Finds a transaction or message by its id, or by its key. Keys have no index, so that is a paged scan."""

import asyncio
import re
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from google.protobuf.message import Message as Protobuf

from tallymq._shared.message_search.search import Query, Search
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.model import Transaction
from tallymq.service.core.admin.transactions.handlers import TransactionAdmin, TransactionFilter
from tallymq.service.core.errors import Error, Refused, ignoring
from tallymq.service.fronts.http.console.pages.transactions import Row, whole_transactions
from tallymq.service.fronts.http.console.survey import is_leaderless
from tallymq.service.fronts.http.console.visit import ROWS, Done, Page, View, Visit, url
from tallymq.service.fronts.http.deliveries import Listed, listed

SCAN_S, LATER_SCAN_S = 0.6, 5.0
"""After this time no further call is started for the first page, or for one that the user asks for to go on."""
TRACE_S = 2.0
"""The same for the trace that follows a search which has found nothing."""
FOUND_BYTES_MAX = 8 << 20

_ID = re.compile(r"[0-9A-Fa-f]{32}")
_NOT_FOUND = (Error.UNKNOWN_TRANSACTION, Error.UNKNOWN_MESSAGE, Error.PERMISSION_DENIED)


def key_of(visit: Visit) -> str:
    """Return the key or id to search for. Outer spaces may belong to a key, but not to an id."""
    return visit.text("q") if _ID.fullmatch(visit.text("q")) else visit.arguments.get("q", "")


async def _search(visit: Visit) -> View | Done:
    key = key_of(visit)
    if not key:
        return View("search.html", {})
    is_id, goes_on = bool(_ID.fullmatch(key)), bool(visit.text("at") or visit.text("after"))
    if is_id and not goes_on and (page := await _page_of(visit, bytes.fromhex(key))):
        return Done(url(page, id=key.lower()))
    until_s = time.monotonic() + (LATER_SCAN_S if goes_on else SCAN_S)
    (doubts, after, missing), (found, place, skipped) = await asyncio.gather(
        _scan_in_doubt(visit, until_s)
        if visit.text("after") or not goes_on
        else asyncio.sleep(0, _Doubts([], b"", [])),
        _scan(visit, until_s) if visit.text("at") or not goes_on else asyncio.sleep(0, _Visible([], {}, set())),
    )
    more = url("search", q=key, **visit.kept("topic", "since"), **place, after=after.hex()) if place or after else ""
    if not (more or doubts or found or goes_on) and await _is_traced(visit, key):
        message = "The search has found no visible message, so this is the trace."
        return Done(url("trace", q=key, **visit.kept("topic", "since")), message, "warn")
    shown = {"doubts": doubts, "messages": found, "missing": {*missing, *skipped}, "more": more, "at": place.get("at")}
    return View("search.html", {"key": key, "is_id": is_id, "goes_on": goes_on, **shown})


async def run_trace(visit: Visit, query: Query) -> Search:
    """Return the finished search of a trace."""

    async def call(request: Protobuf, _: object) -> object:
        return await visit.admin.answer(type(request).__name__.removesuffix("Request"), request, visit.principal)

    search = Search(call, Refused, replace(query, is_leaderless=partial(is_leaderless, visit)))
    await search.run()
    return search


async def _is_traced(visit: Visit, key: str) -> bool:
    """Return whether a trace finds what the scans cannot, such as a dead letter whose message was purged."""
    # Each topic that the caller may not read would leave a denial in the audit log.
    if not visit.may("browse", "topic", visit.text("topic")):
        return False
    since_ms = visit.parsed("since", parsing.moment, 0)
    query = Query(key, visit.text("topic"), since_ms=since_ms, limit=1, duration_s_max=TRACE_S)
    return bool((await run_trace(visit, query)).messages)


class _Doubts(NamedTuple):
    transactions: list[Row]
    after: bytes
    missing_shards: list[int]


class _Visible(NamedTuple):
    messages: list[Listed]
    place: dict[str, object]
    """The arguments with which the scan goes on; empty if it is complete."""
    missing_shards: set[int]


async def _scan_in_doubt(visit: Visit, until_s: float) -> _Doubts:
    wanted = TransactionFilter(key=key_of(visit), topic=visit.text("topic"), with_contents=True)
    found, after = list[Transaction](), visit.parsed("after", parsing.place, b"")
    while True:
        call = visit.core.forwarding.call
        page = await call(TransactionAdmin.list_transactions, visit.principal, wanted, after, ROWS - len(found))
        found += page.transactions
        after = page.next
        if not after or len(found) == ROWS or time.monotonic() > until_s:
            return _Doubts(await whole_transactions(visit, found), after, page.missing_shards)


async def _page_of(visit: Visit, identifier: bytes) -> str:
    """Return the path of the page that shows this id, or "" if it is unknown."""
    admin, principal = visit.admin, visit.principal
    lookups: dict[str, Callable[[], Awaitable[object]]] = {
        "transaction": lambda: admin.get_transaction(pb.GetTransactionRequest(transaction_id=identifier), principal),
        "message": lambda: admin.get_message(pb.GetMessageRequest(message_id=identifier), principal),
    }
    for page, look_up in lookups.items():
        with ignoring(*_NOT_FOUND):
            await look_up()
            return page
    return ""


async def _scan(visit: Visit, until_s: float) -> _Visible:
    request = pb.FindMessagesRequest(
        key=key_of(visit),
        since_time_ms=visit.parsed("since", parsing.moment, 0),
        queue=visit.number("queue"),
        offset=visit.number("offset", most=2**63 - 1),
    )
    found, size_bytes, calls = list[Listed](), 0, 0
    missing = set[int]()
    async with aclosing(_topics(visit)) as topics:
        async for topic in topics:
            request.topic = topic.name
            while request.queue < len(topic.queue_shards):
                if len(found) >= ROWS or size_bytes > FOUND_BYTES_MAX or (calls and time.monotonic() > until_s):
                    return _Visible(
                        found, {"at": topic.name, "queue": request.queue, "offset": request.offset}, missing
                    )
                if is_leaderless(visit, shard := topic.queue_shards[request.queue]):
                    missing.add(shard)
                    request.queue += 1
                    request.offset = 0
                    continue
                request.records_max = ROWS - len(found)
                reply = await visit.admin.find_messages(request, visit.principal)
                found += listed(reply.deliveries)
                size_bytes, calls = size_bytes + reply.ByteSize(), calls + 1
                is_done = reply.next_offset >= reply.end_offset
                request.queue, request.offset = (
                    (request.queue + 1, 0) if is_done else (request.queue, reply.next_offset)
                )
            request.queue = request.offset = 0
    return _Visible(found, {}, missing)


async def _topics(visit: Visit) -> AsyncGenerator[pb.Topic]:
    """Yield the topics that are still to be searched: the chosen one, or all that the caller may read."""
    after = visit.text("topic") or visit.text("at")
    if after:
        yield (await visit.admin.get_topic(pb.GetTopicRequest(name=after), visit.principal)).topic
    while not visit.text("topic"):
        page = (await visit.admin.list_topics(pb.ListTopicsRequest(after=after, limit=100), visit.principal)).topics
        if not page:
            return
        for topic in page:
            if topic.state == pb.TOPIC_STATE_READY and visit.may("browse", "topic", topic.name):
                yield topic
        after = page[-1].name


ROUTES = (Page("search", "transactions", _search, ("q", "topic", "since")),)
