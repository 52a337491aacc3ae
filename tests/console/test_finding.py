"""Search, Trace and the filters of lists find what there is, or say where they could not look."""

import pytest

from tallymq.proto import admin_pb2
from tallymq.service.core import leaderless
from tallymq.service.fronts.http.console.visit import url
from tests.console.scenes import add_user, enforcing, words
from tests.console.tab import Tab, bury, send
from tests.service.fronts.http.client import http_node
from tests.support.service.metrics import shown_lags
from tests.support.service.remote_shards import AWAY, MEMBERS, NAMES


@pytest.fixture(autouse=True)
def whole_searches(monkeypatch):
    monkeypatch.setattr("tallymq.service.fronts.http.console.pages.search.SCAN_S", 10)


async def test_a_trace_pages_through_a_key_from_its_newest_message(tab):
    ids = await send(tab.http, [{"key": "busy"}] * 30) + await send(tab.http, [{"key": "busy"}] * 15)
    pages = await tab.walk(url("trace", q="busy"), r'aria-label="([0-9a-f]{32})"', "Older")
    assert pages == [ids[:24:-1], ids[24:4:-1], ids[4::-1]]
    assert "incomplete" not in await tab.text(url("trace", q="busy"))


async def test_a_purge_is_noted_once_for_its_topic(tab):
    for queue in range(3):
        await send(tab.http, [{"key": str(number)} for number in range(20)])
        await tab.http.node.admin.PurgeTopic(admin_pb2.PurgeTopicRequest(topic="orders", queue=queue))
    assert (await tab.text(url("trace", q="1"))).count("Messages were purged") == 1


async def test_outer_spaces_belong_to_a_key(tab):
    await send(tab.http, [{"key": " padded "}, {"key": "bare"}])
    for page in ("search", "trace"):
        assert "Nothing found" not in await tab.text(url(page, q=" padded "))
        found = await tab.walk(url(page, q="bare "), "Nothing found", "search without it")
        assert found == [["Nothing found"], []]


async def test_a_message_shows_its_offset_and_time_however_it_was_found(tab):
    *_, last = await send(tab.http, [{"key": "a"}] * 3)
    queue = (await tab.http.ok(f"GET /v1/messages/{last}")).get("queue", 0)
    for place in ({}, {"topic": "orders", "queue": queue, "offset": 2}):
        assert f"At offset 2 of queue {queue}, visible since 20" in await tab.text(url("message", id=last, **place))


async def test_a_search_says_where_it_may_not_look(tab):
    await send(tab.http, [{"key": "there"}])
    viewer = await add_user(tab.http, "viewer", "describe cluster")
    reader = await add_user(tab.http, "reader", "consume topic other")
    await tab.http.ok("PUT /v1/auth", json=enforcing())
    for key, notice in ((viewer, "No message was searched"), (reader, "Only the topics that you may consume")):
        await tab.post(url("login"), credential=key)
        for page in ("search", "trace"):
            text = words(await tab.text(url(page, q="there")))
            assert notice in text
            assert "Nothing found where it could look" in text


async def test_the_filters_for_a_user_take_anonymous(tab):
    await tab.http.node.admin.ListTopics(admin_pb2.ListTopicsRequest())
    assert "create_topic" in await tab.text(url("audit", user="anonymous"))
    assert "grpc" in words(await tab.text(url("connections", user="anonymous")))
    assert "No connection matches" in await tab.text(url("connections", user="ann"))


async def test_every_page_names_a_shard_without_a_leader_and_shows_the_rest(tmp_path, monkeypatch):
    monkeypatch.setattr(leaderless, "ELECTION_WAIT_MS", 0)
    async with http_node(tmp_path, members=MEMBERS, copies="3") as http:
        tab = Tab(http)
        route = await http.node.create_topic("orders", 3)
        assert AWAY in route.queue_shards
        await http.ok("PUT /v1/groups/billing")
        http.node.host.shards[AWAY].voters = NAMES[1:]
        http.node.host.lead(AWAY, "")
        await shown_lags(http.node)
        for address, expected, false in (
            ("/", "unknown while a shard has no leader", "no group is behind"),
            (url("map"), "may be missing", "Healthy"),
            (url("transactions"), "at least 0 transactions", "Nothing is in doubt"),
            (url("search", q="a"), "1 shard without a leader", "Nothing found A"),
            (url("trace", q="a"), f"Shard {AWAY} has no leader", "Nothing found S"),
            (url("groups"), "billing ? ", "billing 0"),
            (url("group", name="billing"), "This is incomplete", "caught up"),
            (url("topics"), "orders \N{EN DASH}", "orders 0"),
            (url("topic", name="orders"), "This is incomplete", "None seen lately"),
            (url("messages", topic="orders"), "This is incomplete", "No messages here"),
            (url("dead-letters"), "This is incomplete", "No dead letters"),
        ):
            text = words(await tab.text(address))
            assert (expected in text, false in text) == (True, False), text


async def test_a_search_for_a_dead_letter_whose_message_was_purged_leads_to_its_trace(tab):
    await send(tab.http, [{"key": "dead"}])
    await bury(tab.http, 1)
    await (await tab.form(url("topic/purge", name="orders", preview="yes"))).submit(confirm="orders")
    trace = (await tab.send(f"GET {url('search', q='dead')}")).headers["Location"]
    assert "Look at it" in await tab.text(trace)
    assert "Nothing found" in await tab.text(url("search", q="other"))
