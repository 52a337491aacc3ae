"""What all of the console's forms share: one run for each, the operator's place, and errors above the form."""

import asyncio
import re

from tallymq.service.fronts.http.console import FORM_BYTES_MAX, actions
from tallymq.service.fronts.http.console.visit import url


def key_in(reply):
    return re.search(r"TMQ\w{16}:\S+", reply.text)[0]


async def test_a_form_that_is_sent_again_shows_the_same_secret_and_makes_no_other(tab):
    form = await tab.form(url("user/create"))
    first, second = await asyncio.gather(form.submit(name="ann"), form.submit(name="ann"))
    assert key_in(first) == key_in(second) == key_in(await form.submit(name="ann"))
    assert len((await tab.http.ok("GET /v1/users/ann"))["user"]["keys"]) == 1
    assert key_in(await form.submit(name="bob")) != key_in(first)


async def test_a_form_whose_result_is_forgotten_makes_no_second_key(tab, monkeypatch):
    monkeypatch.setattr(actions, "REPEAT_S", 0)
    await (await tab.form(url("user/create"))).submit(name="ann")
    [first] = (await tab.http.ok("GET /v1/users/ann"))["user"]["keys"]
    form = await tab.form(url("user/add-key", name="ann"))
    key_in(await form.submit())
    await (await tab.form(url("user/delete-key", name="ann", key=first["key_id"]))).submit()
    assert "what the plan showed has changed" in (await form.submit()).text
    assert len((await tab.http.ok("GET /v1/users/ann"))["user"]["keys"]) == 1


async def test_an_action_and_its_cancel_lead_back_to_the_page_that_opened_it(tab):
    await tab.http.ok("PUT /v1/groups/billing")
    origin, pause = url("map", q="bill", first=10), url("group/pause", name="billing")
    form = await tab.form(pause, {"Referer": tab.http.url + origin})
    assert f'href="{origin.replace("&", "&amp;")}">Cancel' in form.reply.body.decode()
    assert (await form.submit()).reply.headers["Location"] == origin
    for other in ("//other.example/console/map", "https://other.example/", url("group/delete", name="billing")):
        assert (await tab.form(url("group/limit", name="billing", back=other))).fields["back"] == ""


async def test_a_form_above_the_limit_gets_a_page(tab):
    form = await tab.form(url("topic/publish", topic="orders"))
    refusal = await form.submit(body="x" * FORM_BYTES_MAX)
    assert refusal.reply.status == 413
    assert "takes at most 1.0 MiB" in refusal.text
