"""A gateway, a new leader, a removed node and a lost majority, in Chromium. Each test leaves what the next needs."""

from contextlib import closing

import pytest
from playwright.sync_api import expect

from tallymq import Tally
from tests.console.browser import Console, address_of
from tests.support.gateways import running_gateways
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_chromium]


def reload_until(console, path, text):
    wait_for(text, lambda: console.open(path) or text in console.main.inner_text(), 120, pause_s=0.5)


@pytest.mark.soak
def test_a_gateway_shows_the_cluster_and_decides_a_transaction(browser, cluster, api):
    for topic in ("orders", "bills"):
        cluster.create_topic(topic)
    messages = [{"topic": topic, "key": f"{topic}-{number}"} for topic in ("orders", "bills") for number in range(4)]
    prepared = api.call("POST /transactions", producer_group="shop", messages=messages, check_after_ms=3_600_000)
    with running_gateways(cluster) as (gateway,):
        console = Console(browser, address_of(gateway))
        with closing(console.context):
            reload_until(console, "/", "3 of 3 nodes up")
            console.open("/console/transactions")
            expect(console.main.locator("tbody tr")).to_have_count(1)
            console.check("transactions-of-several-topics")
            console.click(prepared["id"])
            console.shows("orders-3", "bills-3")
            console.click("Commit")
            console.fill(reason="it is in the ledger", operator="ops")
            console.click("Commit")
            console.shows("The transaction is committed")
            reload_until(console, "/console/trace?q=bills-3", "became visible")
            assert "incomplete" not in console.main.inner_text()
    assert console.errors == []


@pytest.mark.soak
def test_a_new_leader_never_reports_that_no_group_is_behind(console, cluster, api):
    cluster.create_topic("late")
    api.send("late", {"body": "x"})
    api.receive("late", "slow", 1)
    old = cluster.wait_leaders()[0]
    new, newer = (each.name for each in cluster.nodes if each.name != old)
    with Tally(cluster.url, timeout_s=60) as tally:
        tally.admin.transfer_shard(0, new)
        reload_until(console, "/", "1 message of slow")
        tally.admin.transfer_shard(0, newer)

    def is_measured():
        console.open("/console/groups")
        assert console.row("slow").locator("td").first.inner_text() != "0"
        console.open("/")
        text = console.main.inner_text()
        assert "no group is behind" not in text
        return "1 message of slow" in text

    wait_for("the lag", is_measured)


def test_a_removed_node_says_so_and_calls_no_other_down(console, cluster, api):
    removed = cluster.nodes[1]
    api.call(f"DELETE /nodes/{removed.name}")
    reload_until(console, "/console/cluster", f"{removed.name} was removed from the cluster")
    assert "Start it" not in console.main.inner_text()
    console.page.close()
    console.errors.clear()


def test_an_open_page_under_the_focus_shows_the_loss_of_the_majority(browser, cluster, api):
    wait_for("the removal", lambda: api.call("GET /operations")["operations"][0]["stage"].lower().endswith("done"))
    console = Console(browser, address_of(cluster.nodes[0]))
    with closing(console.context):
        console.page.clock.install()
        reload_until(console, "/", "2 of 2 nodes up")
        console.main.get_by_role("region", name="Nodes table").focus()
        cluster.nodes[2].kill()

        def shows_it():
            console.page.clock.fast_forward(61_000)
            return "0 of 4 shards led" in console.main.inner_text()

        wait_for("the outage", shows_it, pause_s=1)
        expect(console.row("node-3")).to_contain_text("down")
        expect(console.main.get_by_role("region", name="Nodes table")).to_be_focused()
        console.shows("unknown while shard 0 has no leader")
        console.check("overview-without-leaders")
        console.open("/console/cluster")
        console.shows("0 of 4", "cannot be read until shard 0 has a leader")
    assert console.errors == []
