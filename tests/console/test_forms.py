"""What all of the console's forms share: one run for each, the operator's place, and errors above the form."""

import asyncio
import re

import pytest

from tallymq.service.fronts.http.console import FORM_BYTES_MAX
from tallymq.service.fronts.http.console.visit import url
from tests.console.tab import Tab
from tests.service.fronts.http.client import http_node


@pytest.fixture
async def tab(tmp_path):
    async with http_node(tmp_path) as http:
        await http.ok("PUT /v1/topics/orders", json={"queue_count": 3})
        yield Tab(http)


def key_in(reply):
    return re.search(r"TMQ\w{16}:\S+", reply.text)[0]


async def test_a_form_that_is_sent_again_shows_the_same_secret_and_makes_no_other(tab):
    form = await tab.form(url("user/create"))
    first, second = await asyncio.gather(form.submit(name="ann"), form.submit(name="ann"))
    assert key_in(first) == key_in(second) == key_in(await form.submit(name="ann"))
    assert len((await tab.http.ok("GET /v1/users/ann"))["user"]["keys"]) == 1
    assert key_in(await form.submit(name="bob")) != key_in(first)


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
