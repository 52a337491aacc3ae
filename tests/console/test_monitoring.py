"""The overview and the dependency map, in Chromium against three nodes. The last test kills one."""

import re

import pytest
from playwright.sync_api import expect

from tallymq import Tally
from tests.console.browser import MARKUP
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.soak, pytest.mark.needs_chromium]


def box(console, kind, name):
    return console.main.locator(f".box.{kind}", has=console.page.get_by_role("link", name=name, exact=True))


def reload_until(console, path, locator):
    """A page refreshes less often on a busy machine, so reload it."""
    wait_for(str(locator), lambda: console.open(path) or locator.count(), 120, pause_s=1)


def test_empty_pages_say_what_to_do(console):
    console.open("/")
    console.shows("There is no traffic yet")
    console.open("/console/map")
    console.shows("No messages have flowed yet")
    console.fill(q=MARKUP)
    console.click("Filter")
    console.shows("Nothing matches")
    assert console.page.locator("#injected").count() == 0
    console.open("/?minutes=7")
    console.fails(400, "choose one of 5, 15, 60")


def test_the_map_shows_flows_and_failures_and_its_switches_work(console, cluster):
    cluster.create_topic("orders")
    with Tally(cluster.url, timeout_s=60) as tally:
        for number in range(3):
            tally.publish("orders", {"number": number})
        for message in tally.receive("orders", group="billing", limit=3):
            message.ack()
        for message in tally.receive("orders", group="mail-to-customers-in-europe-and-elsewhere", limit=3):
            message.reject("no address")
    reload_until(console, "/console/map", console.main.locator(".notice", has_text="Consumer group mail"))
    console.shows("Without a group", "billing")

    console.click("Pause topic orders")
    console.click("Pause topic")
    reload_until(console, "/console/map", box(console, "consumer.downstream", "billing"))
    expect(box(console, "consumer", "billing")).to_contain_text("Downstream of orders")
    console.check("map")
    console.click("Resume topic orders")
    console.click("Resume topic")
    for kind, noun, name in (("topic", "topic", "orders"), ("consumer", "group", "billing")):
        console.click(f"Throttle {noun} {name}")
        console.fill(rate_limit="1,500/s")
        console.click("Apply")
        expect(box(console, kind, name)).to_contain_text("Throttled to 1,500/s")
    console.click("Pause group billing")
    console.click("Pause deliveries")
    console.page.set_viewport_size({"width": 1001, "height": 800})
    is_cut = "each => each.scrollHeight > each.clientHeight + 1 || each.scrollWidth > each.clientWidth + 1"
    assert not any(each.evaluate(is_cut) for each in console.main.locator(".box, .box .state, .box .name").all())
    console.check("map-with-several-states")
    console.click("Resume group billing")
    console.click("Resume deliveries")
    expect(console.page).to_have_url(re.compile("/console/map$"))
    expect(box(console, "consumer", "billing")).not_to_contain_text("Paused")


def test_the_overview_charts_the_traffic_and_reports_a_lost_node_without_a_reload(console, cluster):
    cluster.create_topic("charted")
    chart = console.main.get_by_role("img", name=re.compile(r"60 minutes: stored up to (?!0,)"))
    with Tally(cluster.url, timeout_s=60) as tally:

        def is_charted():
            tally.publish("charted", b"traffic")
            console.open("/?minutes=60")
            return chart.count()

        wait_for("traffic in the chart", is_charted, 120, pause_s=1)
    cluster.nodes[2].kill()
    expect(console.row("node-3")).to_contain_text("down", timeout=120_000)
    console.shows("node-3 does not answer: node-2 has no connection to it", "Start it, or see its log")
    console.shows("The rates lack node-3")
    console.check("overview")
