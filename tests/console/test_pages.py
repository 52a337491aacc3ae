"""Every page and action of the console, in Chromium against three nodes."""

import re
from contextlib import closing

import pytest
from playwright.sync_api import expect

from tallymq import Tally
from tests.console.browser import MARKUP, Console, address_of
from tests.support.credentials import enable_authorization
from tests.support.gateways import running_gateways
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_chromium]

MARKED_UP = {"body": MARKUP, "key": MARKUP, "tag": MARKUP, "headers": {MARKUP: MARKUP}}


@pytest.mark.soak
def test_a_topic_is_created_changed_paused_and_deleted(console, api):
    console.open("/console/topics?q=invoices")
    console.shows("No topic matches")
    console.click("Create a topic")
    console.fill(name="invoices", queues="2", retention=MARKUP)
    console.click("Create topic")
    console.fails(400, "is not a duration", "<img src=x")
    console.check("topic-create")
    console.fill(retention="30d")
    console.click("Create topic")
    console.shows("Topic invoices is ready", "Queue 1", "30d")

    console.click("Settings")
    console.fill(retention="1d", queues="1")
    console.click("Show the plan")
    console.fails(400, "queue")
    console.fill(queues="3", rate_limit="1,000")
    console.click("Show the plan")
    console.shows("Retention changes from 30d to 1d", "Queues changes from 2 to 3", "deleted for good")
    assert api.call("GET /topics/invoices")["topic"]["settings"]["retention_ms"] == 30 * 86_400_000
    console.click("Apply")
    console.shows("Queue 2", "1,000/s")

    console.click("Pause")
    console.click("Pause topic")
    console.shows("it rejects new messages")
    console.open("/console/topics")
    expect(console.row("invoices")).to_contain_text("paused")
    console.check("topics")
    console.click("invoices")
    console.click("Resume")
    console.click("Resume topic")
    assert not api.call("GET /topics/invoices")["topic"]["settings"]["paused"]

    console.click("Delete")
    console.fill(confirm="invoice")
    console.click("Delete topic")
    console.fails(400, "Nothing was changed")
    console.check("topic-delete")
    console.fill(confirm="invoices")
    console.click("Delete topic")
    console.shows("Topic invoices is deleted")
    assert console.row("invoices").count() == 0


def test_a_message_is_published_browsed_found_and_downloaded(console, api):
    api.call("PUT /topics/orders", queue_count=3)
    api.send("orders", *({"key": f"order-{n}", "body": f'{{"order": {n}, "total": "12.50"}}'} for n in range(8)))
    console.open("/console/messages?topic=orders")
    console.click("Publish")
    console.fill(body=f"{MARKUP}\nline 2", key=MARKUP, tag=MARKUP, headers=f"note={MARKUP}")
    console.click("Publish")
    console.shows("Published message")
    expect(console.main.locator("pre")).to_have_text(f"{MARKUP}\nline 2")
    expect(console.main.locator("dd")).to_have_text([MARKUP] * 3)
    console.check("message")
    with console.page.expect_download() as download:
        console.main.get_by_role("link", name="Download the body").click()
    assert download.value.path().read_text() == f"{MARKUP}\nline 2"

    wait_for(
        "all messages", lambda: sum(q["next_offset"] for q in api.call("GET /topics/orders")["topic"]["queues"]) == 9
    )
    console.click("Messages")
    expect(console.main.locator("tbody tr")).to_have_count(9)
    expect(console.row("line 2").locator(".clip")).to_have_text([MARKUP, f"{MARKUP} line 2"])
    console.check("messages")
    search(console, MARKUP)
    console.shows(MARKUP)
    console.check("search")


def search(console, text, **fields):
    console.fill(q=text, **fields)
    console.click("Search")
    while console.main.locator("tbody tr").count() == 0 and console.main.get_by_text("Keep searching").count():
        console.click("Keep searching")


@pytest.mark.soak
def test_a_transaction_is_checked_committed_and_followed_to_each_group(console, api):
    api.call("PUT /topics/transfers", queue_count=1)
    prepared = api.prepare("transfers", "bank-a", **MARKED_UP)
    console.open("/console/transactions")
    expect(console.row(prepared["id"])).to_contain_text("in doubt")
    console.check("transactions")
    search(console, MARKUP, topic="transfers")
    expect(console.row(prepared["id"])).to_contain_text("in doubt")
    search(console, f" {prepared['id'].upper()} ")
    console.shows("Waiting for a decision")
    console.click("Check now")
    console.shows("The check is")
    wait_for("the check", lambda: api.call("POST /producer-groups/bank-a/checks?wait_ms=1000")["checks"])
    console.open(f"/console/transaction?id={prepared['id']}")
    console.shows("Checked")
    console.check("transaction-in-doubt")

    console.click("Commit")
    console.shows("This is final")
    console.fill(reason=MARKUP, operator="<b>ops</b>")
    console.click("Commit")
    console.shows("The transaction is committed", f"operator <b>ops</b>: {MARKUP}")
    api.receive("transfers", "reports", 1)
    api.call("POST /ack", receipts=[api.receive("transfers", "bank-b", 1)[0]["receipt"]])
    api.bury(api.receive("transfers", "mailer", 1), MARKUP)
    console.open("/console/transactions")
    search(console, MARKUP, topic="transfers")
    console.click(prepared["id"], console.row("transfers"))
    console.shows("Acknowledged by bank-b", "Dead letter in mailer", "Delivered to reports")
    expect(console.main.locator("q")).to_have_text([MARKUP] * 2)
    expect(console.main.locator("pre")).to_have_text(MARKUP)
    console.check("transaction")

    console.open("/console/audit")
    console.fill(action="decide_*", show="changes")
    console.click("Filter")
    expect(console.row("bank-a")).to_contain_text("<img src=x id=injected>")
    console.open("/console/audit")
    console.check("audit")


@pytest.mark.soak
def test_a_transaction_is_rolled_back_and_the_first_decision_wins(console, api):
    api.call("PUT /topics/refunds", queue_count=1)
    first, second = (api.prepare("refunds", "shop", body="x") for _ in range(2))
    console.open(f"/console/transaction?id={first['id']}")
    console.click("Roll back")
    console.fill(reason="no such row", operator="ops")
    console.check("transaction-rollback")
    console.click("Roll back")
    console.shows("Rolled back", "no such row")

    console.open(f"/console/transaction/rollback?id={second['id']}")
    api.call(f"POST /transactions/{second['transaction_id']}/commit")
    console.fill(reason="too late", operator="ops")
    console.click("Roll back")
    console.shows("Nothing was changed: the transaction is committed already")


@pytest.mark.soak
def test_a_group_is_watched_paused_limited_reset_and_deleted(console, api):
    api.call("PUT /topics/events", queue_count=2)
    # The metadata leader learns of a group that a consumer has created only a moment later.
    api.call("PUT /groups/billing")
    api.send("events", *({"key": str(n), "body": "x"} for n in range(10)))
    api.call("POST /ack", receipts=[each["receipt"] for each in api.receive("events", "billing", 4)])
    console.open("/console/group?name=billing")
    lag = console.main.locator(".stats > div", has_text="Lag")
    api.call("POST /ack", receipts=[each["receipt"] for each in api.receive("events", "billing", 6)])
    expect(lag).to_contain_text("caught up")

    console.click("Pause")
    console.click("Pause deliveries")
    console.shows("This group is paused")
    console.click("Groups")
    expect(console.row("billing")).to_contain_text("paused")
    console.check("groups")
    console.click("billing")
    console.click("Resume")
    console.click("Resume deliveries")
    console.click("Limit", console.row("events").first)
    console.fill(rate_limit="20/m")
    console.click("Apply")
    console.shows("at most 20/m")

    console.click("Reset")
    console.fill(to="time", time="1h ago")
    console.click("Show the plan")
    console.shows("It gets 10 messages again")
    console.check("group-reset")
    console.click("Reset group")
    console.shows("The group is reset: 10 replayed")
    expect(lag).to_contain_text("10")
    console.check("group")

    def is_unread():
        try:
            return api.call("POST /topics/events/groups/billing/leave", dry_run=True)
        except AssertionError:
            return None

    wait_for("the group's last poll to be forgotten", is_unread)
    console.click("Delete")
    console.shows("10 unfinished messages")
    console.fill(confirm="billing")
    console.click("Delete group")
    console.shows("Group billing is deleted")


@pytest.mark.soak
def test_a_group_loses_an_override_and_leaves_a_topic(console, api):
    api.call("PUT /topics/clicks", queue_count=2)
    api.call("PATCH /groups/shop", create=True, topic="clicks", settings={"attempts_max": 3})
    api.send("clicks", {"body": "x"}, {"body": "y"})
    console.open("/console/group?name=shop")
    console.shows("Overrides")
    console.check("group-overrides")
    console.click("Remove")
    console.click("Remove override")
    console.shows("The override of shop on clicks is removed")
    assert api.call("GET /groups/shop")["group"]["topic_settings"] == []

    console.click("Leave")
    console.shows("2 unread messages and 0 dead letters")
    console.check("group-leave")
    console.fill(confirm="shop")
    console.click("Leave topic")
    console.fails(400, "Nothing was changed")
    console.fill(confirm="clicks")
    console.click("Leave topic")
    console.shows("The group has left clicks", "It reads no topic yet")


@pytest.mark.soak
def test_overtaken_dead_letters_are_marked_and_can_be_left_out(console, api):
    api.call("PUT /topics/states", queue_count=1)
    api.call("PUT /groups/copier")
    api.send("states", {"key": "a", "body": "outdated"}, {"key": "b", "body": "current"})
    api.bury(api.receive("states", "copier", 2), "too long")
    api.send("states", {"key": "a", "body": "newer"})
    console.open("/console/trace?q=a&topic=states")
    console.shows("A later message of its key has overtaken it")
    console.open("/console/dead-letters?group=copier&topic=states")
    expect(console.row("outdated").locator(".badge")).to_have_text("overtaken")
    expect(console.row("current").locator(".badge")).to_have_count(0)
    console.click("Redrive all")
    console.shows("has overtaken 1 dead letter")
    console.page.get_by_label("Leave out overtaken dead letters").check()
    console.click("Redrive")
    console.shows("They were left out.")
    expect(console.row("current")).to_have_count(0)
    console.click("Redrive all")
    console.click("Redrive")
    console.shows("They may overwrite newer data.")


@pytest.mark.soak
def test_overtaken_dead_letters_of_an_ordered_topic_stay_unless_they_are_included(console, api):
    api.call("PUT /topics/statuses", queue_count=1, settings={"order": "key"})
    api.call("PUT /groups/tracker")
    api.send("statuses", {"key": "a", "body": "on hold"})
    api.bury(api.receive("statuses", "tracker", 1), "unknown status")
    api.send("statuses", {"key": "a", "body": "shipped"})
    console.open("/console/dead-letters?group=tracker&topic=statuses")
    console.click("Redrive all")
    console.shows("Unless you include them, they stay dead letters.")
    console.click("Redrive")
    console.shows("They were left out.")
    console.click("Redrive all")
    console.page.get_by_label("Include overtaken dead letters").check()
    console.click("Redrive")
    console.shows("Redrove 1 dead letter.")


def test_a_plan_holds_against_a_second_tab_and_a_purge_takes_only_what_it_has_counted(console, api):
    api.call("PUT /topics/logs", queue_count=2)
    api.call("PATCH /groups/indexer", create=True, topic="logs")
    console.open("/console/topic?name=logs")
    console.click("Settings")
    console.fill(retention="30d")
    console.click("Show the plan")
    console.shows("Retention changes from 7d to 30d")
    other = console.other_tab()
    other.open("/console/topic/settings?name=logs")
    other.fill(retention="365d")
    other.click("Show the plan")
    other.click("Apply")
    console.click("Apply")
    console.fails(400, "what the plan showed has changed")
    console.shows("Retention changes from 365d to 30d", "deleted for good")
    console.click("Cancel")
    console.shows("365d")

    api.send("logs", *[{"body": "old"}] * 3)
    api.receive("logs", "indexer", 3)
    console.click("Purge")
    console.click("Show the plan")
    console.shows("3 messages of logs will be deleted for good", "Group indexer loses 3 unfinished messages")
    console.check("topic-purge")
    api.send("logs", {"body": "new"})
    console.fill(confirm="logs")
    console.click("Purge topic")
    console.shows("Purged 3 messages")
    assert api.receive("logs", "indexer", 1)[0]["body"] == "new"


def test_a_double_click_without_the_script_and_a_reload_make_one_key(browser, cluster, api):
    console = Console(browser, address_of(cluster.nodes[1]), java_script_enabled=False)
    with closing(console.context):
        console.open("/console/user/create")
        console.fill(name="hasty")
        # The second click aborts the first navigation, which `double_click` would wait for.
        console.control("Create user").dblclick(delay=30)
        key = console.main.locator("#key").inner_text()
        console.page.reload()
        expect(console.main.locator("#key")).to_have_text(key)
    assert [each["key_id"] for each in api.call("GET /users/hasty")["user"]["keys"]] == [key.partition(":")[0]]
    api.call("DELETE /users/hasty")


@pytest.mark.soak
def test_dead_letters_are_read_redriven_and_deleted(console, api):
    api.call("PUT /topics/emails", queue_count=2)
    api.call("PUT /groups/sender")
    api.send("emails", MARKED_UP, *({"key": f"user-{n}", "body": f"Welcome, user {n}"} for n in range(5)))
    received = sorted(api.receive("emails", "sender", 6), key=lambda each: each["key"])
    api.bury(received[:1], MARKUP)
    api.bury(received[1:4], "TimeoutError: the mail server did not answer")
    api.bury(received[4:], "ValueError: no address")
    wait_for("all", lambda: sum(q["dead_letters"] for q in api.call("GET /groups/sender")["group"]["queues"]) == 6)
    console.open("/console/dead-letters")
    expect(console.row("sender")).to_contain_text("6")
    console.click("sender")
    marked = console.row("<script>")
    expect(marked.locator(".reason")).to_have_text(MARKUP)
    expect(marked.locator(".rest a")).to_have_text(MARKUP)
    console.check("dead-letters")

    console.click("Redrive", marked)
    console.click("Redrive")
    console.shows("Redrove 1 dead letter.")
    assert api.receive("emails", "sender", 1)[0]["body"] == MARKUP
    console.click("Delete all")
    console.shows("5 dead letters of sender on emails will be deleted for good")
    console.click("Cancel")
    console.fill(reason="Timeout")
    console.click("Filter")
    console.click("Delete")
    console.click("Cancel")
    console.click("Redrive")
    console.click("Redrive")
    console.click("Redrive matching")
    console.shows("2 dead letters")
    console.click("Redrive")
    assert len(api.receive("emails", "sender", 3)) == 3
    console.click("Show all")
    console.click("Delete all")
    console.click("Delete")
    console.shows("Deleted 2 dead letters", "No dead letters")
    console.click("emails")
    expect(console.row("sender")).to_be_visible()
    console.check("topic")


@pytest.mark.soak
def test_a_tenant_gets_quotas(console, api):
    console.open("/console/quotas")
    console.click("Create a tenant")
    console.fill(name="shop", topics="1", stored_bytes="1500MiB")
    console.click("Create tenant")
    api.call("PUT /topics/shop%2Fcarts", queue_count=1)
    console.click("Change quotas")
    console.fill(messages_per_second="2,000")
    console.click("Show the plan")
    console.click("Apply")
    console.shows("of 2,000")
    assert api.call("GET /tenants/shop")["tenant"]["quotas"]["stored_bytes"] == 1500 << 20
    console.check("tenant")
    console.click("Quotas")
    console.check("quotas")
    console.click("shop")
    api.call("DELETE /topics/shop%2Fcarts")
    console.click("Delete")
    console.click("Delete tenant")
    console.shows("Tenant shop is deleted", "No tenants yet")


@pytest.mark.soak
def test_a_new_tenant_starts_from_the_default_quotas(console, api):
    console.open("/console/quotas")
    console.click("Default quotas")
    console.fill(topics="7")
    console.check("tenant-defaults")
    console.click("Show the plan")
    console.click("Apply")
    console.shows("The default quotas are stored")
    console.click("Create a tenant")
    console.fill(name="mall")
    console.click("Create tenant")
    console.shows("Tenant mall is ready")
    assert api.call("GET /tenants/mall")["tenant"]["quotas"]["topics"] == 7
    api.call("DELETE /tenants/mall")


@pytest.mark.soak
def test_a_connection_is_listed_and_closed(console, cluster):
    with Tally(cluster.url) as tally:
        tally.admin.list_topics()
        console.open("/console/connections")
        console.fill(protocol="grpc")
        console.click("Filter")
        console.shows("anonymous")
        console.check("connections")
        console.click("Close all that match")
        console.shows("Close the connections with protocol grpc: ", " now.", "by the time you confirm")
        console.click("Close")
        console.shows("Connections closed")


@pytest.mark.soak
def test_the_keyboard_reaches_the_content_and_the_theme_is_remembered(console):
    console.open("/console/topics")
    keyboard = console.page.keyboard
    keyboard.press("Tab")
    expect(console.page.get_by_text("Skip to content")).to_be_focused()
    keyboard.press("Enter")
    keyboard.press("Tab")
    expect(console.page.get_by_role("link", name="Create a topic")).to_be_focused()
    keyboard.press("/")
    expect(console.page.get_by_label("Search for a key or an id")).to_be_focused()
    console.page.get_by_role("button", name="Dark theme").press("Enter")
    console.open("/console/nothing")
    console.fails(404, "no such page")
    expect(console.page.locator("body")).to_have_css("background-color", "rgb(15, 18, 25)")


@pytest.mark.soak
def test_the_cluster_is_shown_and_changed(console, cluster, api):
    console.open("/console/shard/transfer?shard=1")
    target = console.main.locator("select").input_value()
    console.click("Move leader")
    console.shows(f"{target} leads shard 1", "3 of 3")

    console.click("Add a node")
    console.fill(name="node-4", zone=MARKUP[:23])
    console.click("Show the plan")
    console.double_click("Create the join token")
    console.shows("tallymqd --join 127.0.0.1:", "is not shown again")
    console.check("join")
    console.click("Follow the operation")
    expect(console.row("Add node-4")).to_contain_text("has not joined yet")
    console.check("cluster")
    console.click("Undo")
    console.click("Undo operation")
    expect(console.row("Add node-4")).to_contain_text("cancelled")

    console.click("Replace", console.row("node-3"))
    console.fill(name="node-5")
    console.click("Show the plan")
    console.shows("node-3", "node-5")
    assert len(api.call("GET /operations")["operations"]) == 1
    console.click("Create the join token")
    console.click("Follow the operation")
    console.click("Undo", console.row("with node-5"))
    console.click("Undo operation")
    expect(console.row("with node-5")).to_contain_text("cancelled")


@pytest.mark.soak
def test_a_user_signs_in_at_a_gateway_and_has_only_its_grants(browser, console, cluster, api):
    api.call("PUT /topics/payments", queue_count=1)
    api.call("PUT /topics/salaries", queue_count=1)
    api.credential = enable_authorization(cluster)
    try:
        wait_for("the mode", lambda: console.context.request.get("/console/users").url.endswith("%2Fusers"))
        console.open("/console/users")
        console.fill(credential=api.credential[:-4])
        console.click("Sign in")
        console.fails(401, "secret is wrong")
        console.check("login")
        console.fill(credential=api.credential)
        console.click("Sign in")
        key = create_user(console)
        with running_gateways(cluster) as (gateway,):
            other = Console(browser, address_of(gateway))
            use_grants(other, key)
            console.open("/console/cluster")
            expect(console.row("gateway-1")).to_contain_text(gateway.client_address)
            console.open("/console/user?name=mailer")
            console.click("Delete key", console.row(key.partition(":")[0]))
            console.click("Delete key")
            # The open page notices by itself.
            other.shows("Access key or token")
            other.context.close()
            assert other.errors == []
        console.click("Revoke")
        console.click("Revoke")
        console.shows("The grant is revoked")
        console.click("Delete")
        console.fill(confirm="mailer")
        console.click("Delete user")
        console.shows("User mailer is deleted")
        console.click("Sign out", console.page.locator("header"))
        console.open("/console/topics")
        console.shows("Access key or token")
    finally:
        api.call("PUT /auth", mode="off")
        api.credential = ""


def create_user(console):
    console.click("Create a user")
    console.fill(name="mailer")
    console.click("Create user")
    key = console.main.locator("#key").inner_text()
    console.click("Go to the user")
    console.click("Add a key")
    console.click("Add key")
    console.click("Go to the user")
    console.click("Add a grant")
    console.fill(permission="consume", kind="topic", pattern="pay*")
    console.click("Grant")
    console.click("Change quotas")
    console.fill(connections="5")
    console.click("Show the plan")
    console.click("Apply")
    console.shows("pay*", "of 5")
    console.click("Suspend")
    console.click("Suspend")
    console.shows("its calls are rejected")
    console.check("user")
    console.click("Resume")
    console.click("Resume")
    console.click("Users")
    console.check("users")
    return key


def use_grants(console, key):
    console.open("/console/topics")
    console.fill(credential=f" {key} ")
    console.click("Sign in")
    expect(console.main.locator("tbody th")).to_have_text(["payments"])
    console.open("/console/topic?name=salaries")
    console.fails(403, "PERMISSION_DENIED")
    console.open("/console/topic/delete?name=payments")
    console.fill(confirm="payments")
    console.click("Delete topic")
    console.fails(403, "mailer lacks administer on topic payments")
    console.click("Cancel")
    expect(console.main.locator("#actions a")).to_have_text(["Browse messages"])


@pytest.mark.soak
def test_a_failing_message_is_shown_with_its_error_and_retried(console, api):
    api.call("PUT /topics/bills", queue_count=1, settings={"order": "key"})
    api.send("bills", MARKED_UP, MARKED_UP)
    (first,) = api.receive("bills", "clerks", 1)
    api.call("POST /nack", receipts=[first["receipt"]], reason=MARKUP, delay_ms=3_600_000)
    console.open("/console/group?name=clerks")
    row = console.row("retrying")
    expect(row.locator(".reason")).to_have_text(MARKUP)
    console.check("group-failing")
    console.click("Retry now", row)
    console.click("Retry now")
    console.shows("Made 1 message due now")
    (again,) = api.receive("bills", "clerks", 1)
    assert again["id"] == first["id"]

    api.call("POST /nack", receipts=[again["receipt"]], delay_ms=3_600_000)
    console.click("Retry all now")
    console.click("Retry now")
    console.shows("Made 1 message due now")


@pytest.mark.soak
def test_a_message_is_traced_to_each_group(console, api):
    api.call("PUT /topics/parcels", queue_count=1)
    api.send("parcels", MARKED_UP)
    api.prepare("parcels", "shop", **MARKED_UP)
    api.call("POST /ack", receipts=[api.receive("parcels", "invoices", 1)[0]["receipt"]])
    api.bury(api.receive("parcels", "couriers", 1), MARKUP)
    console.open("/console/trace")
    console.fill(q=MARKUP, topic="parcels")
    console.click("Trace")
    console.shows("in doubt", "tallymq dead-letter redrive couriers parcels")
    expect(console.row("invoices")).to_contain_text("acknowledged")
    expect(console.row("couriers").locator("q")).to_have_text(MARKUP)
    console.check("trace")


@pytest.mark.soak
def test_a_node_that_is_down_is_marked_and_removed(console, cluster):
    """It is the last test, because it leaves two nodes."""
    cluster.node("node-3").kill()
    cluster.wait_leaders()
    console.open("/console/cluster")
    console.shows("2 of 3", "Start it, or replace it", "4 of 4")
    console.check("cluster-down")
    console.open("/console/shard/transfer?shard=1")
    expect(console.main.locator("option")).to_have_text([re.compile("node-[12]")])
    console.click("Cancel")
    console.click("Remove", console.row("node-3"))
    warning = console.main.locator(".notice.warn", has_text="two nodes tolerate no loss")
    expect(warning.locator("code")).to_have_text("tallymq node replace")
    console.click("Remove node")
    expect(console.row("Remove node-3")).to_contain_text("done")
