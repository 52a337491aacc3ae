"""Tells where a message is. The server opens no database, so outboxes and inboxes are left to the command line."""

from __future__ import annotations

from google.protobuf.message import Message as Protobuf

from tallymq._shared.message_search.advice import steps_for, trace_step
from tallymq._shared.message_search.search import Query, Search
from tallymq.proto import parsing
from tallymq.proto.broker_logic.trace import Trace, check_trace
from tallymq.service.core.errors import Refused
from tallymq.service.fronts.http.console.visit import Page, View, Visit, invalid

SEARCH_S = 8.0
"""After this time no further call is started."""


async def _trace(visit: Visit) -> View:
    key, topic = visit.text("q"), visit.text("topic")
    if not key:
        return View("trace.html", {"search": None})
    since_ms, until_ms = (visit.parsed(name, parsing.moment, 0) for name in ("since", "until"))
    check_trace(Trace(key, topic, since_time_ms=since_ms, until_time_ms=until_ms))
    if 0 < until_ms < since_ms:
        raise invalid("The period ends before it begins.")

    async def call(request: Protobuf, _: object) -> object:
        return await visit.admin.answer(type(request).__name__.removesuffix("Request"), request, visit.principal)

    search = Search(call, Refused, Query(key, topic, "", since_ms, until_ms, duration_s_max=SEARCH_S))
    await search.run()
    reason = "The command line has no time limit, and can also read the sender's outbox and the receiver's inbox."
    steps = [*steps_for(search, {}), trace_step(reason, key, "--from", "SENDER_URL", "--inbox", "RECEIVER_URL")]
    return View("trace.html", {"search": search, "steps": steps})


ROUTES = (Page("trace", "trace", _trace, ("q", "topic", "since", "until")),)
