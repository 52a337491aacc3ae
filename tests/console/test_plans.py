"""An action does what its plan showed, or shows a new plan, and reports success only for what happened."""

import html
import re
import time

from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.fronts.http.console import actions
from tallymq.service.fronts.http.console.visit import url
from tests.console.tab import bury, send

DAY_MS = 86_400_000
STALE = "what the plan showed has changed"


async def topic(tab):
    return (await tab.http.ok("GET /v1/topics/orders"))["topic"]


async def stored(tab):
    return sum(each["next_offset"] - each["first_offset"] for each in (await topic(tab))["queues"])


async def fill(tab, count):
    """Publish messages that cover all queues, and wait until they are in the past."""
    await tab.http.ok("PUT /v1/groups/billing")
    await send(tab.http, [{"key": str(n), "body": "x" * 100} for n in range(count)])
    now_ms = (await tab.http.ok("GET /v1/groups/billing"))["time_ms"]
    while (await tab.http.ok("GET /v1/groups/billing"))["time_ms"] <= now_ms + 5:
        pass


async def postpone(tab, count):
    while count:
        receipts = [each["receipt"] for each in await tab.http.receive("max_messages=1000&wait_ms=30000")]
        await tab.http.ok("POST /v1/nack", json={"receipts": receipts, "delay_ms": 3_600_000})
        count -= len(receipts)


async def link(tab, page, label):
    return html.unescape(re.search(rf'href="([^"]*)">{label}<', await tab.text(page))[1])


async def test_a_form_of_settings_sends_only_what_was_edited(tab):
    form = await tab.form(url("topic/settings", name="orders"))
    await tab.http.ok("PATCH /v1/topics/orders", json={"retention_ms": 365 * DAY_MS})
    await (await form.submit(rate_limit="1,000")).submit()
    settings = (await topic(tab))["settings"]
    assert (settings["retention_ms"], settings["max_rate"]) == (365 * DAY_MS, 1_000)


async def test_a_plan_shows_values_as_read_with_counts_warnings_and_what_is_final(tab):
    await fill(tab, 30)
    form = await tab.form(url("topic/settings", name="orders"))
    assert "30 messages older than 1ms" in (await form.submit(retention="0.001 seconds")).text
    assert "to 1d2h (95,400,000 ms)" in (await form.submit(retention="26.5h")).text
    assert "Queues cannot be removed again" in (await form.submit(queues="4")).text
    plan = await form.submit(size_limit="10")
    assert "about 30 messages beyond 10 B" in plan.text
    assert "Dead letters stay" in plan.text
    assert "Size limit per queue is 10 bytes, which has room for hardly any message" in plan.text
    mistaken = await form.submit(retention="6M", rate_limit="5")
    assert "minutes or months" in mistaken.text
    assert (mistaken.fields["retention"], mistaken.fields["rate_limit"]) == ("6M", "5")


async def test_a_topic_is_not_called_ready_with_other_settings_than_those_typed(tab):
    form = await tab.form(url("topic/create"))
    assert "exists already" in (await form.submit(name="orders", queues="3", retention="30d")).text
    assert "greater than zero" in (await form.submit(name="new", retention="0")).text
    assert (await tab.http.send("GET /v1/topics/new")).status == 404


async def test_a_topic_whose_retention_is_left_alone_keeps_unread_transactions(tab):
    await (await tab.form(url("topic/create"))).submit(name="transfers")
    assert (await tab.http.ok("GET /v1/topics/transfers"))["topic"]["has_default_retention"]


async def test_the_plan_of_a_longer_retention_says_that_the_default_no_longer_keeps_unread_transactions(tab):
    async def plan_for(retention):
        return await (await tab.form(url("topic/settings", name="transfers"))).submit(retention=retention)

    await tab.http.ok("PUT /v1/topics/transfers")
    plan = await plan_for("30d")
    assert "deletes it unread" in plan.text
    assert "0 messages older than 30d" in plan.text
    await plan.submit()
    assert "deletes it unread" not in (await plan_for("60d")).text


async def test_a_deletion_spares_a_later_topic_of_the_same_name(tab):
    plan = await tab.form(url("topic/delete", name="orders"))
    await tab.http.ok("DELETE /v1/topics/orders")
    await tab.http.ok("PUT /v1/topics/orders")
    assert STALE in (await plan.submit(confirm="orders")).text
    assert await topic(tab)


async def test_a_plan_of_quotas_shows_what_was_read_and_a_users_form_has_only_its_quotas(tab):
    await tab.http.ok("PUT /v1/tenants/acme", json={"quotas": {"topics": 5}})
    form = await tab.form(url("tenant/quotas", name="acme"))
    assert "Stored is 10 bytes, which has room for hardly any" in (await form.submit(stored_bytes="10")).text
    assert "1,5 could mean 1.5" in (await form.submit(messages_per_second="1,5")).text
    assert "Topics changes from 5 to no limit" in (await form.submit(topics="0")).text
    assert "exists already" in (await (await tab.form(url("tenant/create"))).submit(name="acme", topics="9")).text
    for name, offered in (("ann", set()), ("acme/ann", {"stored_bytes", "topics"})):
        fields = (await tab.form(url("user/quotas", name=name))).fields
        assert fields.keys() & {"stored_bytes", "topics", "groups"} == offered


async def test_a_resume_names_the_pause_that_remains(tab):
    await tab.http.ok("PUT /v1/groups/billing")

    async def switch(verb, topic=""):
        await (await tab.form(url(f"group/{verb}", name="billing", topic=topic))).submit()
        return tab.flash

    await switch("pause", "orders")
    await switch("pause")
    assert re.match("warn:.*stays paused on orders", await switch("resume"))
    await switch("pause")
    assert re.match("warn:.*The whole group stays paused", await switch("resume", "orders"))
    assert await switch("resume") == "good:Deliveries to billing are resumed."


async def test_a_reset_to_the_end_skips_only_what_its_plan_has_counted(tab):
    await fill(tab, 3)
    plan = await (await tab.form(url("group/reset", name="billing", topic="orders"))).submit(to="latest")
    assert "It skips up to 3 unfinished messages" in plan.text
    await send(tab.http, [{"key": "a", "body": "later"}] * 9)
    await plan.submit()
    assert tab.flash == "good:The group is reset: 0 replayed, up to 3 skipped."
    assert [each["body"] for each in await tab.http.receive("max_messages=99&wait_ms=30000")] == ["later"] * 9


async def test_the_plan_of_a_reset_names_the_dead_letters_and_its_queue_once(tab):
    await fill(tab, 30)
    await bury(tab.http, 30)
    form = await tab.form(url("group/reset", name="billing", topic="orders"))
    assert "Up to 30 dead letters will leave the list" in (await form.submit(to="earliest")).text
    assert "dead letter" not in (await form.submit(to="latest")).text
    assert "moves to offset 1 on queue 2." in (await form.submit(to="offset", offset="1", queue="2")).text


async def test_the_filter_of_dead_letters_ignores_letter_case_in_the_list_and_in_its_actions(tab):
    for reason in ("TimeoutError", "ValueError"):
        await send(tab.http, [{"body": "x"}])
        [each] = await tab.http.receive("wait_ms=30000")
        await tab.http.ok("POST /v1/nack", json={"receipts": [each["receipt"]], "reason": reason, "dead_letter": True})
    page = url("dead-letters", group="billing", topic="orders", reason="timeOUT")
    assert re.findall(r"\w+Error", await tab.text(page)) == ["TimeoutError"]
    await (await tab.form(await link(tab, page, "Delete matching"))).submit()
    assert tab.flash == "good:Deleted 1 dead letter."


async def test_nothing_is_promised_for_a_message_that_is_gone(tab):
    await fill(tab, 1)
    await postpone(tab, 1)
    retry = await link(tab, url("group", name="billing"), "Retry now")
    await (await tab.form(retry)).submit()
    assert tab.flash == "good:Made 1 message due now."
    await bury(tab.http, 1)
    await tab.form(retry)
    assert re.match("warn:.*no longer waits", tab.flash)

    redrive = await link(tab, url("dead-letters", group="billing", topic="orders"), "Redrive")
    first, second = await tab.form(redrive), await tab.form(redrive)
    await first.submit()
    assert tab.flash == "good:Redrove 1 dead letter."
    await second.submit()
    assert re.match("warn:.*no longer a dead letter", tab.flash)


async def test_a_redrive_whose_letter_is_overtaken_after_its_plan_gets_a_new_plan(tab):
    await send(tab.http, [{"key": "a", "body": "old"}])
    await bury(tab.http, 1)
    plan = await tab.form(url("dead-letters/redrive", group="billing", topic="orders"))
    await send(tab.http, [{"key": "a", "body": "new"}])
    assert re.search(f"{STALE}.*has overtaken 1 dead letter", (await plan.submit()).text)


async def test_an_action_that_passes_its_time_says_so_and_its_repeats_do_the_rest(tab, monkeypatch):
    monkeypatch.setattr(actions, "WALK_S", 0)

    async def repeat(address, **typed):
        """Return what three runs have handled, one for each queue. Only the last may report success."""
        results = []
        for _ in range(3):
            await (await tab.form(address)).submit(**typed)
            results.append(tab.flash)
        assert all(re.match("warn:.*More may remain: repeat it for the rest", each) for each in results[:2])
        assert results[2].startswith("good:")
        return sum(int(re.search(r"\d+", each)[0]) for each in results)

    await fill(tab, 30)
    await postpone(tab, 30)
    assert await repeat(url("group/retry", name="billing")) == 30
    await bury(tab.http, 30)
    assert await repeat(url("dead-letters/delete", group="billing", topic="orders")) == 30
    assert await repeat(url("topic/purge", name="orders", preview="yes"), confirm="orders") == 30
    assert await stored(tab) == 0


async def test_a_purge_of_delayed_messages_leaves_the_others(tab):
    await fill(tab, 2)
    form = await tab.form(url("topic/purge", name="orders"))
    assert "nothing to purge" in (await form.submit(delayed="yes")).text
    await send(tab.http, [{"body": "later", "delivery_time_ms": int(time.time() * 1_000) + 3_600_000}])
    assert "keeps 1 delayed message" in (await form.submit()).text
    await (await form.submit(delayed="yes", since="1h ago")).submit(confirm="orders")
    assert tab.flash == "good:Purged 1 delayed message."
    assert await stored(tab) == 2


async def test_a_grant_that_cannot_work_is_refused_and_no_denial_advises_it(tab):
    key_id, secret = generate_key()
    key = {"key_id": key_id, "secret_sha256": digest_of(secret).hex()}
    await tab.http.ok("PUT /v1/tenants/acme")
    await tab.http.ok("PUT /v1/users/acme%2Fann", json=key)
    form = await tab.form(url("user/grant", name="acme/ann"))
    assert "allows it nothing" in (await form.submit(permission="consume", kind="topic", pattern="orders")).text
    assert "takes no name" in (await form.submit(permission="consume", kind="cluster", pattern="prod")).text
    assert (await tab.http.ok("GET /v1/users/acme%2Fann"))["user"]["grants"] == []
    root = key | {"key_id": generate_key()[0], "administrator": "root"}
    await tab.http.ok("PUT /v1/auth", json={"mode": "enforcing", **root})
    await tab.post(url("login"), credential=f"{key_id}:{secret}")
    assert "No grant can allow it" in (await tab.form(url("topic", name="orders"))).text


async def test_a_header_that_is_given_twice_is_refused(tab):
    form = await tab.form(url("topic/publish", topic="orders"))
    assert "a is given twice" in (await form.submit(body="x", headers="a=1\r\na =2")).text
    assert await stored(tab) == 0
