"""A page says when a figure is partial, and shows no good news that is not true."""

import re

import pytest

from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import lag
from tallymq.service.fronts.http.console.activity import Rates
from tallymq.service.fronts.http.console.pages import overview, topics
from tallymq.service.fronts.http.console.visit import url
from tests.console.scenes import add_user
from tests.console.tab import send


@pytest.mark.parametrize(("page", "address"), [(overview, "/"), (topics, url("topic", name="orders"))])
async def test_a_rate_that_lacks_a_node_is_marked(tab, monkeypatch, page, address):
    async def without_a_node(*_):
        rates = Rates(missing=["node-2"])
        rates.stored["", "orders"] = 3
        return rates

    monkeypatch.setattr(page, "get_rates", without_a_node)
    assert "≥ 3" in await tab.text(address)


async def test_the_overview_is_not_green_while_a_backlog_has_no_consumer(tab, monkeypatch):
    survey = overview.survey

    async def with_an_idle_group(visit):
        nodes = await survey(visit)
        nodes.leader(0)[0].report.idle_consumers.append(pb.StalledGroup(group="billing", duration_ms=120_000))
        return nodes

    monkeypatch.setattr(overview, "survey", with_an_idle_group)
    assert re.search(r"health warn.*1 stalled group.*without a consumer.*billing", await tab.text("/"), re.DOTALL)


async def test_a_lag_does_not_drain_before_its_retries_are_due(tab, monkeypatch):
    monkeypatch.setattr(lag, "SPAN_MS_MIN", 0)
    await send(tab.http, [{"key": "a"}] * 9)
    receipts = [each["receipt"] for each in await tab.http.receive("max_messages=9&wait_ms=30000")]
    await tab.http.ok("GET /v1/groups/billing")
    await tab.http.ok("POST /v1/nack", json={"receipts": receipts[:1], "delay_ms": 60_000})
    await tab.http.ok("POST /v1/nack", json={"receipts": receipts[1:2], "delay_ms": 29 * 60_000})
    await tab.http.ok("POST /v1/ack", json={"receipts": receipts[2:]})
    [found] = (await tab.http.ok("GET /v1/groups/billing"))["group"]["lags"]
    assert 28 * 60_000 < found["drain_ms"] <= 29 * 60_000


async def test_a_user_without_a_tenant_has_tiles_only_for_the_quotas_that_apply(tab):
    await add_user(tab.http, "ann")
    await (await (await tab.form(url("user/quotas", name="ann"))).submit(connections="5")).submit()
    tiles = re.findall(r"<dt>(.*?)</dt>", await tab.text(url("user", name="ann")))
    assert tiles == ["Messages/s", "Bytes/s", "Connections", "In doubt"]


async def test_an_error_keeps_its_lines_and_shows_where_it_was_cut(tab):
    await send(tab.http, [{"key": "a"}])
    [message] = await tab.http.receive("wait_ms=30000")
    failure = {"receipts": [message["receipt"]], "delay_ms": 600_000, "reason": "first\nsecond\x1b" + "x" * 300}
    await tab.http.ok("POST /v1/nack", json=failure)
    for address in (url("group", name="billing"), url("trace", q="a")):
        assert re.search(r"first\nsecond\\x1bx+…<", await tab.text(address))


@pytest.mark.parametrize(
    ("action", "name"), [("group/resume", "billing"), ("topic/resume", "orders"), ("user/resume", "ann")]
)
async def test_resuming_what_is_not_paused_is_no_success(tab, action, name):
    await tab.http.ok("PUT /v1/groups/billing")
    await add_user(tab.http, "ann")
    await tab.form(url(action, name=name))
    assert tab.flash.startswith("warn:Nothing was changed")


@pytest.mark.parametrize(("name", "warns"), [("nope/x", True), ("acme/x", False), ("x", False)])
async def test_a_new_user_whose_tenant_does_not_exist_gets_a_warning(tab, name, warns):
    await tab.http.ok("PUT /v1/tenants/acme")
    created = await (await tab.form(url("user/create"))).submit(name=name)
    assert "Copy the key now" in created.text
    assert ("There is no tenant" in created.text) == warns


async def test_an_empty_grant_names_the_field_of_the_form(tab):
    await add_user(tab.http, "ann")
    form = await (await tab.form(url("user/grant", name="ann"))).submit(permission="consume", kind="topic")
    assert "Name or pattern: fill it in" in form.text


async def test_the_quota_on_topics_does_not_advise_waiting(tab):
    await tab.http.ok("PUT /v1/tenants/acme", json={"quotas": {"topics": 1}})
    await tab.http.ok("PUT /v1/topics/acme%2Fone")
    form = await (await tab.form(url("topic/create"))).submit(name="acme/two")
    assert "Delete one that is unused" in form.text


async def test_a_published_key_keeps_its_outer_spaces(tab):
    await (await tab.form(url("topic/publish", topic="orders"))).submit(key=" a ")
    assert [each["key"] for each in await tab.http.receive("wait_ms=30000")] == [" a "]
