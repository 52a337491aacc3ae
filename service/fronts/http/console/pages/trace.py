"""Tells where a message is. The server opens no database, so outboxes and inboxes are left to the command line."""

import re

from tallymq._shared.message_search.advice import steps_for, trace_step
from tallymq._shared.message_search.search import END, Position, Query, position_of
from tallymq.proto import parsing
from tallymq.proto.broker_logic.trace import Trace, check_trace
from tallymq.service.fronts.http.console.pages.search import key_of, run_trace
from tallymq.service.fronts.http.console.visit import Page, View, Visit, invalid, url

SEARCH_S = 8.0
"""After this time no further call is started."""

_FILTERS = ("q", "topic", "since", "until")
_POSITION = re.compile(r"([0-9]{1,16})-([0-9]{1,4})-([0-9]{1,19})-([0-9a-f]{32})")


async def _trace(visit: Visit) -> View:
    key, topic = key_of(visit), visit.text("topic")
    if not key:
        return View("trace.html", {"search": None})
    since_ms, until_ms = (visit.parsed(name, parsing.moment, 0) for name in ("since", "until"))
    check_trace(Trace(key, topic, since_time_ms=since_ms, until_time_ms=until_ms))
    if 0 < until_ms < since_ms:
        raise invalid("The period ends before it begins.")
    query = Query(key, topic, "", since_ms, until_ms, duration_s_max=SEARCH_S, before=_before(visit))
    search = await run_trace(visit, query)
    reason = "The command line has no time limit, and can also read the sender's outbox and the receiver's inbox."
    steps = [*steps_for(search, {}), trace_step(reason, key, "--from", "SENDER_URL", "--inbox", "RECEIVER_URL")]
    older, filters = search.older, visit.kept(*_FILTERS) | {"q": key}
    shown = {
        "newest": [each for each in reversed(search.messages) if not older or position_of(each) >= older],
        "unfinished": [each for each in reversed(search.messages) if older and position_of(each) < older],
        "first": visit.text("before") and url("trace", **filters),
        "older": older and url("trace", **filters, before=_text_of(older)),
    }
    return View("trace.html", {"search": search, "steps": steps, "key": key, **shown})


def _text_of(position: Position) -> str:
    return f"{position.time_ms}-{position.queue}-{position.offset}-{position.message_id.hex()}"


def _before(visit: Visit) -> Position:
    if not visit.text("before"):
        return END
    if not (match := _POSITION.fullmatch(visit.text("before"))):
        raise invalid("This is not the address of a page of a trace.")
    return Position(int(match[1]), int(match[2]), int(match[3]), bytes.fromhex(match[4]))


ROUTES = (Page("trace", "trace", _trace, _FILTERS),)
