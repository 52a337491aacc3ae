"""A reset delivers what its plan showed, or shows a new plan."""

import time

import pytest

from tallymq._shared.impacts import CHANGED
from tallymq.service.fronts.http.console.visit import url
from tests.console.resets import KINDS, Stream
from tests.console.tab import bury, send

RESET = url("group/reset", name="billing", topic="orders")


@pytest.fixture
async def stream(tab):
    made = Stream(tab.http, "stream")
    await made.fill()
    return made


@pytest.mark.parametrize("kind", KINDS)
async def test_a_consumer_receives_what_the_plan_said(tab, stream, kind):
    replayed, skipped, messages = KINDS[kind]
    form, counts = await stream.plan(tab, kind)
    assert counts == (replayed, skipped)
    await form.submit()
    assert tab.flash == f"good:The group is reset: {replayed} replayed, up to {skipped} skipped."
    assert await stream.received() == messages


@pytest.mark.parametrize(("kind", "skipped"), [("back to a time", 3), ("latest", 10)])
async def test_a_reset_that_would_skip_more_after_one_in_another_tab_shows_a_new_plan(tab, stream, kind, skipped):
    form, _ = await stream.plan(tab, kind)
    await (await stream.plan(tab, "earliest"))[0].submit()
    second = await form.submit()
    assert CHANGED in second.text
    assert f"It skips up to {skipped} unfinished" in second.text
    assert await stream.received() == [*range(10)]


async def test_a_reset_to_the_end_gets_a_new_plan_for_a_later_topic_of_the_same_name(tab):
    await tab.http.ok("PUT /v1/groups/billing")
    await send(tab.http, [{"key": "a", "body": "old"}] * 20)
    form = await (await tab.form(RESET)).submit(to="latest")
    await tab.http.ok("DELETE /v1/topics/orders")
    await tab.http.ok("PUT /v1/topics/orders", json={"queue_count": 2})
    await send(tab.http, [{"key": "a", "body": "new"}] * 12)
    second = await form.submit()
    assert CHANGED in second.text
    await second.submit()
    assert tab.flash == "good:The group is reset: 0 replayed, up to 12 skipped."


async def test_a_rewind_under_traffic_shows_one_new_plan_which_warns_and_can_be_confirmed(tab):
    async def fail(count):
        await send(tab.http, [{"body": "x"}] * count)
        await bury(tab.http, count)

    await fail(1)
    form = await (await tab.form(RESET)).submit(to="earliest")
    await fail(11)
    second = await form.submit()
    assert "Up to 12 dead letters will leave the list" in second.text
    assert "The number of dead letters has risen" in second.text
    await fail(1)
    await second.submit()
    assert tab.flash == "good:The group is reset: 13 replayed, up to 0 skipped."


@pytest.mark.parametrize("typed", [{"time": "2h ago"}, {"offset": "3"}])
async def test_a_position_that_was_typed_but_not_chosen_is_refused_and_kept(tab, typed):
    await tab.http.ok("PUT /v1/groups/billing")
    form = await (await tab.form(RESET)).submit(to="earliest", **typed)
    assert 'but chosen "The oldest retained message"' in form.text
    assert typed.items() <= form.fields.items()


async def test_a_time_without_a_zone_is_the_servers_and_the_plan_shows_it_in_utc(tab, monkeypatch):
    await tab.http.ok("PUT /v1/groups/billing")
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            time.tzset()
            form = await (await tab.form(RESET)).submit(to="time", time="2020-05-06 07:08")
    finally:
        time.tzset()
    assert "The group moves to 2020-05-05T22:08:00.000Z" in form.text
    # A server in another zone reads the form alike.
    await form.submit()
    assert (await tab.http.ok("GET /v1/groups/billing"))["group"]["resets"][0]["to"] == "2020-05-05T22:08:00.000Z"
