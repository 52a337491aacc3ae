"""Where signing in leads, and what becomes of a form whose session has ended."""

import re

import pytest

from tallymq.service.core.identity.authenticator import Caller
from tallymq.service.fronts.http.console import sessions
from tallymq.service.fronts.http.console.visit import url
from tallymq.service.fronts.http.guard import Guard
from tests.console.scenes import add_user, enforcing

TOPIC = url("topic", name="orders")


@pytest.fixture
async def key(tab):
    """The key of a user who may administer one topic, and see nothing else."""
    made = await add_user(tab.http, "ann", "administer topic orders")
    await tab.http.ok("PUT /v1/auth", json=enforcing())
    return made


async def test_a_user_who_may_not_see_the_overview_begins_at_the_topics(tab, key):
    await tab.post(url("login"), credential=key)
    assert (await tab.send("GET /")).headers["Location"] == url("topics")


@pytest.mark.parametrize("end", ["signing out", "expiry"])
async def test_a_form_whose_session_has_ended_changes_nothing_and_leads_back_to_its_page(tab, key, monkeypatch, end):
    await tab.post(url("login"), credential=key)
    form = await tab.form(url("topic/pause", name="orders"), {"Referer": tab.http.url + TOPIC})
    if end == "expiry":
        with monkeypatch.context() as patch:
            patch.setattr(sessions, "SESSION_S", 0)
            await tab.post(url("login"), credential=key)
    else:
        await tab.post(url("logout"))
    login = await tab.form((await form.submit()).reply.headers["Location"])
    assert "Nothing was changed, because you are no longer signed in" in login.text
    assert login.fields["next"] == TOPIC
    await tab.post(url("login"), credential=key)
    assert "This topic is paused" not in await tab.text(TOPIC)


async def denials(tab):
    noted = tab.http.node.node.parts.access.audit.denials
    return [each.result for each in noted._records.values()]


async def test_a_browser_that_has_yet_to_sign_in_leaves_no_denial(tab, key):
    assert re.match("/console/login", (await tab.send("GET /")).headers["Location"])
    assert await denials(tab) == []
    await tab.http.send("GET /v1/topics")
    assert await denials(tab) == ["UNAUTHENTICATED"]


async def test_nor_does_one_on_another_host_of_a_new_cluster(tab, monkeypatch):
    monkeypatch.setattr(Guard, "caller_of", lambda *_, **__: Caller("192.0.2.1", is_tls=True))
    assert re.match("/console/login", (await tab.send("GET /")).headers["Location"])
    assert await denials(tab) == []
