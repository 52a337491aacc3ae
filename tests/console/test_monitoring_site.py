"""The overview and the dependency map without a browser: paging and permissions."""

import html
import re

from tallymq.proto.access_keys import digest_of, generate_key
from tests.service.fronts.http.client import http_node


async def text_of(http, address, **options):
    reply = await http.send(f"GET {address}", **options)
    assert reply.status == 200, reply
    return reply.body.decode()


async def test_the_map_pages_through_every_used_topic_once(tmp_path):
    names = [f"topic-{number:02}" for number in range(12)]
    async with http_node(tmp_path) as http:
        for name in (*names, "unused"):
            await http.ok(f"PUT /v1/topics/{name}", json={"queue_count": 1})
        await http.ok("POST /v1/messages", json={"messages": [{"topic": name, "body": "x"} for name in names]})
        first = await text_of(http, "/console/map")
        second = await text_of(http, html.unescape(re.search(r'href="([^"]*)">Next page', first)[1]))
    assert [re.findall(r"Pause topic ([\w-]+)", page) for page in (first, second)] == [names[:10], names[10:]]
    assert "Not shown: 1 topic without" in first
    assert "Next page" not in second


async def test_a_user_who_may_not_describe_the_cluster_gets_none_of_its_figures(tmp_path):
    keys = {name: generate_key() for name in ("root", "ann")}
    given = {name: {"key_id": key, "secret_sha256": digest_of(secret).hex()} for name, (key, secret) in keys.items()}
    root, ann = ({"Authorization": f"Bearer {key}:{secret}"} for key, secret in keys.values())
    async with http_node(tmp_path) as http:
        await http.ok("PUT /v1/topics/salaries", json={"queue_count": 1})
        await http.ok("POST /v1/messages", json={"messages": [{"topic": "salaries", "body": "x"}]})
        await http.ok("PUT /v1/auth", json={"mode": "enforcing", "administrator": "root", **given["root"]})
        await http.ok("PUT /v1/users/ann", json={**given["ann"], "secret": ""}, headers=root)
        for address, secret in (("/", "Write latency"), ("/console/map", "salaries")):
            assert secret in await text_of(http, address, headers=root)
            page = await text_of(http, address, headers=ann)
            assert ("needs the permission to describe the cluster" in page) == (address != "/")
            assert secret not in page


async def test_a_switch_leads_back_to_the_filtered_map(tab):
    form = await tab.form("/console/map/topic/pause?name=orders", {"Referer": f"{tab.http.url}/console/map?q=ord"})
    assert (await form.submit()).reply.headers["Location"] == "/console/map?q=ord"


async def test_the_map_keeps_the_end_of_a_long_name(tab):
    name = f"{'payments-' * 10}europe"
    await tab.http.ok(f"PUT /v1/topics/{name}", json={"queue_count": 1})
    await tab.http.ok("POST /v1/messages", json={"messages": [{"topic": name}]})
    assert ">payments-payments-pa…nts-payments-europe<" in await tab.text("/console/map")
