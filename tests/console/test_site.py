"""The console without a browser: its defences, sessions, paging and bad input."""

import asyncio
import html
import re
from urllib.parse import urlencode

import pytest

from tallymq._base.compression import compress
from tallymq.proto import messaging_pb2
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.core.admin.transactions import key_search
from tallymq.service.fronts.http.console import sessions
from tallymq.service.fronts.http.console.pages import ROUTES, search
from tallymq.service.fronts.http.console.records import body_of, preview_of
from tallymq.service.fronts.http.console.visit import Action, Visit, url
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.types import Inherited
from tallymq.txn.queries import lookup, transactions
from tests.console.tab import FORM, Tab, bury, send


def search_briefly(monkeypatch):
    monkeypatch.setattr(search, "SCAN_S", 0)
    monkeypatch.setattr(search, "LATER_SCAN_S", 0)


async def test_other_sites_may_link_to_a_page_but_not_read_embed_or_submit_it(tab):
    page, delete = url("topics"), url("topic/delete", name="orders", confirm="orders")
    foreign = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}
    reply = await tab.send(f"GET {page}", foreign)
    assert reply.status == 200
    assert "default-src 'none'" in reply.headers["Content-Security-Policy"]
    assert "unsafe" not in reply.headers["Content-Security-Policy"]
    assert (await tab.send(f"GET {page}", foreign | {"Sec-Fetch-Dest": "iframe"})).status == 403
    assert (await tab.send("GET /v1/topics", foreign)).status == 403
    assert (await tab.send(f"GET {page}", foreign | {"Host": "rebound.example"})).status == 421
    assert (await tab.send(f"GET {delete}", foreign)).status == 200
    assert (await tab.post(delete, foreign)).status == 403
    assert (await tab.post(delete, {"Origin": "http://127.0.0.1:1"})).status == 403
    for token in ("", "x" * 43, "é"):
        assert (await tab.post(delete, csrf=token)).status == 403
    assert (await Tab(tab.http).send(f"POST {delete}", FORM, data="csrf=")).status == 403
    await tab.http.ok("GET /v1/topics/orders")
    assert (await tab.post(delete)).status == 303


async def test_a_session_keeps_the_key_out_of_the_browser_and_ends_on_sign_out(tab):
    key_id, secret = generate_key()
    root = {"administrator": "root", "key_id": key_id, "secret_sha256": digest_of(secret).hex()}
    await tab.http.ok("PUT /v1/auth", json={"mode": "enforcing", **root})
    for route in ROUTES:
        assert (await tab.send(f"GET {url(route.path)}")).headers["Location"] == url("login", next=url(route.path))
    assert (await tab.post(url("login"), credential="root")).status == 401
    for target in ("//other.example", "https://other.example/", "/\\other.example", "/?\r\nX: y"):
        reply = await tab.post(url("login"), credential=f"{key_id}:{secret}", next=target)
        assert reply.headers["Location"] == "/"
    assert "HttpOnly" in reply.headers["Set-Cookie"]
    assert secret not in str(tab.cookies) + await tab.text(url("topics"))
    copied = dict(tab.cookies)
    await tab.post(url("logout"))
    tab.cookies = copied
    assert (await tab.send(f"GET {url('topics')}")).status == 303


def test_sessions_expire_and_one_user_cannot_push_out_another(monkeypatch):
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 3)
    now = [0.0]
    table = sessions.Sessions(lambda: now[0])
    tokens = [table.open(user, f"key of {user}") for user in ("ops", "busy", "busy", "busy")]
    assert list(map(table.credential_of, tokens)) == ["key of ops", "", "key of busy", "key of busy"]
    now[0] = sessions.SESSION_S
    assert table.credential_of(tokens[0]) == ""


@pytest.mark.long
async def test_the_browser_and_the_search_page_through_every_message_once(tab, monkeypatch):
    for first in range(0, 120, 40):
        await send(tab.http, [{"key": str(n % 7), "body": f"body-{n}"} for n in range(first, first + 40)])
    await send(tab.http, [{"key": "same", "body": f"body-{n}"} for n in range(120, 180)])
    everything = sorted(map(str, range(180)))
    pages = await tab.walk(url("messages", topic="orders"), r"body-(\d+)", "Older")
    assert pages[0] == [str(n) for n in range(179, 129, -1)]
    assert sorted(each for page in pages for each in page) == everything
    search_briefly(monkeypatch)
    await tab.http.ok("PUT /v1/topics/a-first", json={"queue_count": 2})
    pages = await tab.walk(url("search", q="same"), r"body-(\d+)", "Keep searching")
    assert [int(each) for page in pages for each in page] == list(range(120, 180))
    await bury(tab.http, 180)
    pages = await tab.walk(url("dead-letters", group="billing", topic="orders"), r"body-(\d+)", "Next page")
    assert (max(map(len, pages)), sorted(each for page in pages for each in page)) == (50, everything)


async def test_the_timeline_explains_a_transaction_of_an_earlier_epoch(tab, monkeypatch):
    monkeypatch.setattr(transactions, "HalfInfo", lambda **fields: HalfInfo(**fields | {"inherited": Inherited.WHOLE}))
    half = await tab.http.ok(
        "POST /v1/transactions", json={"producer_group": "shop", "messages": [{"topic": "orders"}]}
    )
    assert "In doubt at a restore or recovery" in await tab.text(url("transaction", id=half["id"]))


async def test_the_id_that_a_rocketmq_client_logs_finds_its_message(tab):
    await send(tab.http, [{"body": f"body-{n}", "headers": {"rocketmq-message-id": f"7F{n:030X}"}} for n in range(3)])
    pages = await tab.walk(url("search", q=f"7F{1:030X}"), r"body-(\d+)", "Keep searching")
    assert [each for page in pages for each in page] == ["1"]


async def test_a_key_finds_the_messages_in_doubt_that_the_caller_may_read(tab, monkeypatch):
    async def prepare(topic, *keys):
        messages = [{"topic": topic, "key": key} for key in keys]
        return await tab.http.ok("POST /v1/transactions", json={"producer_group": "shop", "messages": messages})

    async def found(**query):
        pages = await tab.walk(url("search", q="order-1", **query), r"transaction\?id=(\w+)", "Keep searching")
        # The messages of one transaction may lie on two pages.
        return sorted({each for page in pages for each in page})

    search_briefly(monkeypatch)
    monkeypatch.setattr(key_search, "HALVES_MAX", 2)
    await tab.http.ok("PUT /v1/topics/salaries", json={"queue_count": 1})
    several = await prepare("orders", "order-12", *["order-1"] * 52)
    orders = [several["id"]]
    salaries = [(await prepare("salaries", "order-1"))["id"] for _ in range(3)]
    await tab.http.ok(f"POST /v1/transactions/{(await prepare('orders', 'order-1'))['transaction_id']}/rollback")
    assert await found() == sorted(orders + salaries)
    assert await found(topic="salaries") == sorted(salaries)
    whole = (await tab.send(f"GET {url('transaction', id=several['message_ids'][-1])}")).headers["Location"]
    assert "in doubt" in await tab.text(whole)

    key_id, secret = generate_key()
    key = {"key_id": key_id, "secret_sha256": digest_of(secret).hex()}
    await tab.http.ok("PUT /v1/users/ann", json=key | {"secret": ""})
    wanted = (("describe", "cluster", ""), ("consume", "topic", "orders"))
    grants = [{"permission": permission, "kind": kind, "pattern": pattern} for permission, kind, pattern in wanted]
    await tab.http.ok("POST /v1/users/ann/grant", json={"grants": grants})
    root = key | {"key_id": generate_key()[0], "administrator": "root"}
    await tab.http.ok("PUT /v1/auth", json={"mode": "enforcing", **root})
    await tab.post(url("login"), credential=f"{key_id}:{secret}")
    assert await found() == sorted(orders)


@pytest.mark.long
async def test_lists_of_names_are_filtered_and_paged(tab):
    names = [f"group-{n:02}" for n in range(55)]
    await asyncio.gather(*(tab.http.ok(f"PUT /v1/groups/{name}") for name in ("another", *names)))
    assert await tab.walk(url("groups", q=" GROUP-"), r">(group-\d+|another)<", "Next page") == [names[:50], names[50:]]


async def test_a_message_whose_id_is_forgotten_is_found_by_its_place(tab, monkeypatch):
    await send(tab.http, [{"key": "a", "body": "first"}, {"key": "a", "body": "second"}])
    await bury(tab.http, 2)
    monkeypatch.setattr(lookup, "message", lambda *_, **__: None)
    for page in (url("messages", topic="orders"), url("dead-letters", group="billing", topic="orders")):
        links = {html.unescape(each) for each in re.findall(r'"(/console/message\?.*?)"', await tab.text(page))}
        bodies = [(await tab.send(f"GET {each.replace('?', '/body?')}")).body for each in sorted(links)]
        assert bodies == [b"first", b"second"]
        assert "first" in await tab.text(min(links))


async def test_a_redrive_leaves_out_what_died_after_its_plan(tab):
    await send(tab.http, [{"body": "before"}])
    await bury(tab.http, 1)
    address = url("dead-letters/redrive", group="billing", topic="orders")
    until = re.search(r'name="until" value="(\d+)"', await tab.text(address))[1]
    while (await tab.http.ok("GET /v1/groups/billing"))["time_ms"] <= int(until) + 1:
        pass
    await send(tab.http, [{"body": "after"}])
    await bury(tab.http, 1)
    await tab.post(address, until=until)
    assert [each["body"] for each in await tab.http.receive("max_messages=9&wait_ms=30000")] == ["before"]


def test_bodies_are_shown_as_text_or_hexadecimal_and_are_cut():
    def shown(body, bytes_max=100):
        return body_of(messaging_pb2.Record(body=body), bytes_max)

    assert shown("a\r\n\tb\0\u202e".encode()) == ("a\n\tb\\x00\\u202e", "")
    assert shown("éé".encode(), 3) == ("é", "The first 3 of 4 bytes.")
    assert shown(b"\xff\x00") == ("ff 00", "Not text: 2 of 2 bytes in hexadecimal.")
    record = messaging_pb2.Record(body=b"a" * 2_000)
    compress(record, "zstd")
    assert preview_of(record) == "a" * 160
    record.plain_bytes = 1_999
    assert "does not decompress" in body_of(record).note


async def test_default_quotas_an_expiring_key_and_a_suspension_are_set_and_shown(tab):
    for kind in ("user", "tenant"):
        await (await (await tab.form(url(f"{kind}/defaults"))).submit(connections="77")).submit()
        assert (await tab.http.ok(f"GET /v1/default-quotas/{kind}"))["quotas"]["connections"] == 77
    assert 'value="77"' in await tab.text(url("tenant/create"))
    await tab.post(url("user/create"), name="ann", expires_after="30d")
    await tab.post(url("user/suspend"), name="ann")
    assert "suspended" in await tab.text(url("users"))
    assert re.search(r"Suspended.*>in (29|30)d.*77", await tab.text(url("user", name="ann")), re.DOTALL)
    await tab.post(url("user/resume"), name="ann")
    assert "suspended" not in await tab.text(url("users"))
    assert (await tab.http.ok("POST /v1/users/ann/suspend"))["user"]["suspended_time_ms"]


BAD_VALUES = ("<i id=injected>\"'\0\n", "9" * 19, "9" * 5_000, "ff" * 16, "-1")


@pytest.mark.long
@pytest.mark.soak
async def test_no_argument_causes_an_internal_error_or_becomes_markup(tab, monkeypatch):
    """Each argument that a route reads gets each bad value, while the others are good."""
    [message_id] = await send(tab.http, [{"body": "x"}])
    await bury(tab.http, 1)
    await tab.http.ok("PUT /v1/tenants/orders")
    await tab.post(url("user/create"), name="orders")
    token = re.search(r'name="csrf" value="(.*?)"', await tab.text(url("login")))[1]
    good = {"topic": "orders", "group": "billing", "id": message_id, "q": "x", "preview": "yes", "until": "1"}
    good |= {"to": "offset", "queue": "0", "offset": "0", "csrf": token}
    read, text = set(), Visit.text
    monkeypatch.setattr(Visit, "text", lambda visit, name: read.add(name) or text(visit, name))

    async def ask(method, route, arguments):
        query = urlencode(good | {"name": "billing" if route.path.startswith("group") else "orders"} | arguments)
        reply = await tab.send(f"{method} {url(route.path)}?{query}")
        assert reply.status != 500, (method, route.path, arguments)
        assert b"<i id" not in reply.body, (method, route.path, arguments)

    for route in (each for each in ROUTES if each.path != "tenant/delete"):
        for method in ("GET", "POST") if isinstance(route, Action) else ("GET",):
            read.clear()
            await ask(method, route, {})
            for name in sorted(read):
                for value in BAD_VALUES:
                    await ask(method, route, {name: value})
    assert (await tab.send("GET /console/topics?q=%ff")).status == 400
    assert (await tab.send("GET /console/static/../site.py")).status == 404
