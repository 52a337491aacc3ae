"""Dead letters: which groups have some, and their reasons and bodies."""

from collections.abc import Sequence
from typing import Any

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.pages.groups import dead_letters_in, get_group, readings_of
from tallymq.service.fronts.http.console.survey import survey
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Page, View, Visit, url
from tallymq.service.fronts.http.dead_letters import across_queues

SELECTION = ("group", "topic", "reason", "id")


def selection_of(visit: Visit) -> dict[str, Any]:
    """Return the fields of a request that select dead letters."""
    message_id = visit.parsed("id", parsing.identity, b"")
    return {
        **visit.kept("group", "topic", "reason"),
        "message_id": message_id,
        "ignore_case": bool(visit.text("reason")),
    }


async def _list(visit: Visit) -> View | Done:
    if not visit.text("group"):
        return await _groups(visit)
    if not visit.text("topic"):
        found = await get_group(visit, "group")
        readings = [each for each in readings_of(found.group) if each.dead_letters]
        if len(readings) == 1:
            return Done(url("dead-letters", group=visit.text("group"), topic=readings[0].topic))
        rows = [(visit.text("group"), each.topic, each.dead_letters) for each in readings]
        return _index(visit, rows, is_complete=not found.missing_shards)
    request = pb.BrowseDeadLettersRequest(
        **selection_of(visit), after=visit.parsed("after", parsing.place, b""), limit=ROWS
    )
    reply = await across_queues(visit.admin.browse_dead_letters, request, visit.principal)
    assert isinstance(reply, pb.BrowseDeadLettersReply), "the reply type of the call"
    if visit.text("after") and not reply.dead_letters and not reply.next:
        # The last page has been emptied, but earlier ones may not be.
        return Done(url("dead-letters", **visit.kept(*SELECTION)))
    return View("dead_letters.html", {"reply": reply, **visit.kept(*SELECTION)})


async def _groups(visit: Visit) -> View:
    if visit.may("describe"):
        nodes = await survey(visit, with_dead_letters=True)
        rows = [(group, "", count) for group, count in dead_letters_in(nodes).most_common()]
        return _index(visit, rows, is_complete=nodes.shards_led == nodes.shard_count)

    # Counting takes the grant to describe the cluster. Without it, offer all the caller's groups.
    async def fetch(after: str, limit: int) -> Sequence[pb.Group]:
        return (await visit.admin.list_groups(pb.ListGroupsRequest(after=after, limit=limit), visit.principal)).groups

    groups, after = await named_page(visit, fetch)
    shown = {"rows": [(each.name, "", None) for each in groups], "is_complete": True}
    return View("dead_letter_groups.html", {**shown, "next": after and url("dead-letters", after=after)})


def _index(visit: Visit, rows: list[tuple[str, str, int]], *, is_complete: bool) -> View:
    first = visit.number("first")
    more = url("dead-letters", **visit.kept("group"), first=first + ROWS) if len(rows) > first + ROWS else ""
    return View(
        "dead_letter_groups.html", {"rows": rows[first : first + ROWS], "is_complete": is_complete, "next": more}
    )


ROUTES: tuple[Page | Action, ...] = (Page("dead-letters", "dead-letters", _list, filters=("reason",)),)
