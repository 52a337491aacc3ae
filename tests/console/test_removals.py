"""A purge, a redrive and a deletion take what their plans counted, or show a new plan."""

import pytest

from tallymq._shared.impacts import CHANGED
from tallymq.service.fronts.http.console.pages import dead_letter_actions
from tallymq.service.fronts.http.console.visit import url
from tests.console.scenes import words
from tests.console.tab import bury, send

PURGE = url("topic/purge", name="orders", preview="yes")
LETTERS = {"group": "billing", "topic": "orders"}


async def reset(tab, to):
    await tab.http.ok("PUT /v1/groups/billing")
    await tab.http.ok("POST /v1/topics/orders/groups/billing/reset", json={"to": to})


async def fail(tab, count):
    await send(tab.http, [{"key": str(n), "body": "x"} for n in range(count)])
    await bury(tab.http, count)


async def test_a_purge_gets_a_new_plan_if_a_group_would_lose_more(tab):
    await send(tab.http, [{"key": "a", "body": "x"}] * 10)
    await reset(tab, "latest")
    form = await tab.form(PURGE)
    await reset(tab, "earliest")
    await send(tab.http, [{"key": "b", "body": "later"}] * 3)
    second = await form.submit(confirm="orders")
    assert CHANGED in second.text
    assert "Group billing loses 10 unfinished messages" in second.text
    await second.submit(confirm="orders")
    assert tab.flash == "good:Purged 10 messages."


async def test_a_purge_spares_a_later_topic_of_the_same_name(tab):
    await send(tab.http, [{"body": "x"}] * 10)
    form = await tab.form(PURGE)
    await tab.http.ok("DELETE /v1/topics/orders")
    await tab.http.ok("PUT /v1/topics/orders")
    await send(tab.http, [{"body": "x"}] * 2)
    second = await form.submit(confirm="orders")
    assert CHANGED in second.text
    assert "2 messages of orders will be deleted" in second.text


async def test_a_redriven_message_counts_once(tab):
    await fail(tab, 8)
    await send(tab.http, [{"body": "x"}] * 32)
    await tab.http.ok("POST /v1/topics/orders/groups/billing/dead-letters/redrive")
    assert "Messages 40" in words((await tab.text(url("topic", name="orders"))).replace("<", " <"))
    assert "40 messages in 3 queues" in (await tab.form(url("topic/delete", name="orders"))).text
    form = await tab.form(PURGE)
    assert "40 messages of orders will be deleted" in form.text
    await form.submit(confirm="orders")
    assert tab.flash == "good:Purged 40 messages."


async def test_the_deletion_of_a_topic_counts_its_dead_letters_and_gets_a_new_plan_for_more(tab):
    await fail(tab, 2)
    form = await tab.form(url("topic/delete", name="orders"))
    assert "2 dead letters will be deleted too" in form.text
    await fail(tab, 3)
    second = await form.submit(confirm="orders")
    assert "5 dead letters will be deleted too" in second.text
    await second.submit(confirm="orders")
    assert tab.flash == "good:Topic orders is deleted."


@pytest.mark.parametrize(("action", "name"), [("group/delete", "billing"), ("group/leave", "orders")])
async def test_a_group_gives_up_no_more_messages_than_its_plan_showed(tab, action, name):
    await reset(tab, "earliest")
    form = await tab.form(url(action, name="billing", topic="orders"))
    await send(tab.http, [{"body": "x"}] * 3)
    assert CHANGED in (await form.submit(confirm=name)).text


@pytest.mark.parametrize(("include", "redriven"), [("", 1), ("yes", 3)])
async def test_the_plan_of_a_redrive_has_the_count_for_each_choice(tab, include, redriven):
    await tab.http.ok("DELETE /v1/topics/orders")
    await tab.http.ok("PUT /v1/topics/orders", json={"settings": {"order": "key"}})
    await fail(tab, 3)
    await send(tab.http, [{"key": "0", "body": "newer"}, {"key": "1", "body": "newer"}])
    form = await tab.form(url("dead-letters/redrive", **LETTERS))
    assert "3 dead letters of billing on orders will be delivered again" in form.text
    assert "if you include overtaken dead letters. Otherwise 1 will." in form.text
    await form.submit(include_overtaken=include)
    assert tab.flash.startswith(f"warn:Redrove {redriven} dead letter")


@pytest.mark.parametrize(("action", "done"), [("redrive", "Redrove"), ("delete", "Deleted")])
async def test_an_action_handles_no_more_dead_letters_than_its_plan_had_time_to_count(tab, monkeypatch, action, done):
    monkeypatch.setattr(dead_letter_actions, "CHECK_S", 0)
    monkeypatch.setattr(dead_letter_actions, "COUNT_S", 0)
    await fail(tab, 30)
    form = await tab.form(url(f"dead-letters/{action}", **LETTERS))
    counted = form.fields["most"]
    assert f"The first {counted} dead letters" in form.text
    await form.submit()
    assert tab.flash == f"warn:{done} {counted} dead letters. More may remain: repeat it for the rest."


async def test_an_emptied_last_page_of_dead_letters_leads_to_the_first(tab):
    await fail(tab, 52)
    first = url("dead-letters", **LETTERS)
    *_, second = (await tab.walk(first, r'href="([^"]*after=[^"]*)"', "Next page"))[0]
    for link in (await tab.walk(first, r'href="([^"]*dead-letters/delete[^"]*id=[^"]*)"', "Next page"))[1]:
        await (await tab.form(link.replace("&amp;", "&"))).submit()
    assert (await tab.send(f"GET {second.replace('&amp;', '&')}")).headers["Location"] == first


async def test_an_empty_first_page_of_dead_letters_says_so(tab):
    await reset(tab, "earliest")
    assert "No dead letters" in await tab.text(url("dead-letters", **LETTERS))
