"""The dependency map, with the switches that throttle and pause its topics and groups."""

import asyncio
from dataclasses import replace

from tallymq._base.formats import show_rate
from tallymq._shared.impacts import Impact
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.validation import LIMIT_MAX
from tallymq.service.core.admin.groups.handlers import GroupAdmin
from tallymq.service.core.admin.topics.handlers import TopicAdmin
from tallymq.service.fronts.http.console.activity import get_rates
from tallymq.service.fronts.http.console.dependencies import Graph
from tallymq.service.fronts.http.console.diagrams import diagrams
from tallymq.service.fronts.http.console.pages import groups, topics
from tallymq.service.fronts.http.console.survey import survey
from tallymq.service.fronts.http.console.visit import Action, Done, Field, Page, Prompt, View, Visit, url
from tallymq.txn.model.answers import TopicInfo
from tallymq.txn.model.types import GroupOptions

TOPICS_PER_PAGE = 10
TROUBLES_MAX = 5
LISTED_MAX = 5 * LIMIT_MAX
"""The map covers this many topics and as many consumer groups, the first by name."""
_SWITCHES = ("topic/pause", "topic/resume", "group/pause", "group/resume", "group/limit")


async def _list(visit: Visit) -> tuple[list[TopicInfo], dict[str, tuple[GroupOptions, ...]]]:
    """Return the topics and the groups' options that the caller may see."""
    call, principal = visit.core.forwarding.call, visit.principal
    found = await call(TopicAdmin.list_topics, principal)
    for full in range(LIMIT_MAX, LISTED_MAX, LIMIT_MAX):
        found += await call(TopicAdmin.list_topics, principal, found[-1].name) if len(found) == full else []
    listed = await call(GroupAdmin.list_groups, principal)
    for full in range(LIMIT_MAX, LISTED_MAX, LIMIT_MAX):
        listed |= await call(GroupAdmin.list_groups, principal, max(listed)) if len(listed) == full else {}
    return found, {name: each.options for name, each in listed.items()}


async def _show(visit: Visit) -> View:
    if not visit.may("describe"):
        return View("no_cluster_access.html", {})
    first, nodes = visit.number("first"), await survey(visit)
    rates, (listed, options) = await get_rates(visit, nodes), await _list(visit)
    # With thousands of flows this takes too long for the event loop.
    graph, end = await asyncio.to_thread(Graph, nodes, rates, listed, options), first + TOPICS_PER_PAGE
    matching, troubled = graph.topics(visit.text("q")), graph.troubled()
    shown = {
        "diagrams": diagrams(matching[first:end], visit.text("q")),
        "troubled": troubled[:TROUBLES_MAX],
        "more_troubled": len(troubled[TROUBLES_MAX:]),
        "unused": sum(("topic", each.name) not in graph.vertices for each in listed),
        "is_cut": LISTED_MAX in (len(listed), len(options)),
        "missing": rates.missing,
        "is_measured": nodes.knows_lags and not rates.is_partial,
        "first": first,
        "next": end if end < len(matching) else 0,
    }
    return View("dependency_map.html", shown)


async def _ask_limit(visit: Visit) -> Prompt:
    topic = (await topics.get_topic(visit)).topic
    field = Field(
        "rate_limit", "Rate limit", topic.settings.max_rate or "off", "Messages per second, or off.", required=True
    )
    plan = ["Above this rate, producers are told to wait and retry.", "Decisions and deliveries go on."]
    return Prompt(
        f"Limit the rate of {topic.name}",
        "Apply",
        url("map"),
        plan,
        [field],
        visit.kept("name"),
        impact=Impact(topic.settings.max_rate),
    )


async def _limit(visit: Visit) -> Done:
    name, rate = visit.text("name"), visit.parsed("rate_limit", parsing.rate, 0)
    await visit.admin.update_topic(pb.UpdateTopicRequest(name=name, max_rate=rate), visit.principal)
    return Done(url("map"), f"The rate of {name} is set to {show_rate(rate)}.")


def _on_the_map(action: Action) -> Action:
    """Return an action of another page that leads back to the map."""

    async def ask(visit: Visit) -> Prompt | Done:
        prompt = await action.ask(visit)
        return prompt._replace(to=url("map")) if isinstance(prompt, Done) else replace(prompt, back=url("map"))

    async def run(visit: Visit) -> Done:
        done = await action.run(visit)
        assert isinstance(done, Done), "a switch shows no page of its own"
        return done._replace(to=url("map"))

    return Action(f"map/{action.path}", "map", ask, run)


ROUTES: tuple[Page | Action, ...] = (
    Page("map", "map", _show),
    Action("map/topic/limit", "map", _ask_limit, _limit),
    *(
        _on_the_map(each)
        for each in (*topics.ROUTES, *groups.ROUTES)
        if isinstance(each, Action) and each.path in _SWITCHES
    ),
)
