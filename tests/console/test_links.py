"""No menu entry, link or button leads a user only to a denial."""

import html
import re

import pytest

from tallymq.service.fronts.http.console.visit import url
from tests.console.scenes import add_user, enforcing, prepare
from tests.console.tab import Tab, bury, send
from tests.service.fronts.http.client import http_node

GRANTS = {
    "nobody": (),
    "viewer": ("describe cluster",),
    "producer": ("publish topic orders", "decide producer_group shop"),
    "reader": ("consume topic orders",),
    "group-only": ("administer consumer_group billing",),
    "consumer": ("consume topic orders", "consume consumer_group billing"),
    "acme/admin": ("administer tenant acme",),
}


async def denied_links(tab):
    """Follow every link from the first page and from a denial. Return those that are denied, and where they are."""
    waiting = {"/": "", url("audit"): ""}
    seen, denied = set(), []
    while waiting:
        address, source = waiting.popitem()
        seen.add(address)
        reply = await tab.send(f"GET {address}")
        if source and reply.status in (403, 404):
            denied.append((source, address))
        links = re.findall(r'<a [^>]*href="(/[^"]*)"', reply.body.decode(errors="replace"))
        for link in map(html.unescape, [*links, reply.headers.get("Location", "/")]):
            if link not in seen:
                waiting.setdefault(link, address)
    return denied


@pytest.mark.long
async def test_no_link_leads_to_a_denial(tmp_path):
    async with http_node(tmp_path) as http:
        await http.ok("PUT /v1/tenants/acme")
        for topic in ("orders", "acme%2Fcarts"):
            await http.ok(f"PUT /v1/topics/{topic}", json={"queue_count": 1})
        await send(http, [{"key": "dead"}])
        await bury(http, 1)
        await prepare(http, ("orders", "in doubt"), ("acme/carts", "in doubt"))
        committed = await prepare(http, ("orders", "failing"))
        await http.ok(f"POST /v1/transactions/{committed['transaction_id']}/commit")
        (message,) = await http.receive("wait_ms=30000")
        await http.ok("POST /v1/nack", json={"receipts": [message["receipt"]], "delay_ms": 600_000})
        keys = {name: await add_user(http, name, *grants) for name, grants in GRANTS.items()}
        await http.ok("PUT /v1/auth", json=enforcing())
        denied = {}
        for name, key in keys.items():
            tab = Tab(http)
            await tab.post(url("login"), credential=key)
            denied[name] = await denied_links(tab)
    assert {name: links for name, links in denied.items() if links} == {}
