"""The pages of transactions, without a browser."""

import re

import pytest

from tallymq.service.core.admin.transactions import contents, handlers
from tallymq.service.fronts.http.console.visit import url
from tallymq.txn.model.answers import HalfInfo
from tallymq.txn.model.types import Inherited
from tallymq.txn.queries import transactions
from tests.console.scenes import add_user, enforcing, prepare, words
from tests.console.tab import Tab
from tests.service.fronts.http.client import http_node
from tests.support.service.cross_shard import Transaction

TOPICS = ("orders", "bills", "parcels")
MESSAGES = [(topic, f"{topic}-key") for topic in TOPICS]


@pytest.fixture
async def tab(tmp_path):
    async with http_node(tmp_path) as http:
        for topic in TOPICS:
            await http.ok(f"PUT /v1/topics/{topic}", json={"queue_count": 3, "spread": True})
        yield Tab(http)


async def listed(tab, **query):
    pages = await tab.walk(url("transactions", **query), r'transaction\?id=(\w+)"', "Next page")
    return [each for page in pages for each in page]


async def prepare_across_shards(tab):
    prepared = await prepare(tab.http, *((topic, f"{topic}-{number}") for topic in TOPICS for number in range(3)))
    assert len({each[:24] for each in prepared["message_ids"]}) > 1, "it needs several frames"
    return prepared


@pytest.mark.long
async def test_a_transaction_over_several_topics_is_one_row_with_its_keys(tab, monkeypatch):
    several = await prepare_across_shards(tab)
    single = await prepare(tab.http, ("orders", "alone"))
    text = words(await tab.text(url("transactions")))
    assert "In doubt 2 transactions" in text
    assert all(f"{topic}-{number}" in text for topic in TOPICS for number in range(3))
    assert "10 messages" in words(await tab.text(url("transactions", group="shop")))
    for halves_max in (20_000, 1):
        monkeypatch.setattr(handlers, "HALVES_SCANNED_MAX", halves_max)
        assert sorted(await listed(tab)) == sorted([several["id"], single["id"]])
        assert sorted(await listed(tab, topic="orders")) == sorted([several["id"], single["id"]])
        assert [await listed(tab, topic=topic) for topic in TOPICS[1:]] == [[several["id"]]] * 2


async def test_every_message_in_doubt_leads_to_the_transaction_and_decides_all_of_it(tab):
    prepared = await prepare_across_shards(tab)
    parts = [each for each in prepared["message_ids"] if each != prepared["id"]]
    for part in parts:
        reply = await tab.send(f"GET {url('transaction', id=part)}")
        assert reply.headers["Location"] == url("transaction", id=prepared["id"])
    participant = next(each for each in parts if each[:24] != prepared["id"][:24])
    form = await tab.form(url("transaction/commit", id=participant))
    assert "3 messages on parcels, keys: parcels-" in form.text
    await form.submit(reason="it is in the ledger", operator="ops")
    assert tab.flash == "good:The transaction is committed."
    assert await tab.http.receive("wait_ms=30000", "parcels")
    assert await listed(tab, state="all") == [prepared["id"]]


async def test_a_decided_transaction_has_no_plan(tab):
    prepared = await prepare(tab.http, *MESSAGES)
    await tab.http.ok(f"POST /v1/transactions/{prepared['transaction_id']}/rollback")
    for action in ("check", "commit", "rollback"):
        assert (await tab.send(f"GET {url(f'transaction/{action}', id=prepared['id'])}")).status == 303
        assert tab.flash == "warn:Nothing was changed: the transaction is rolled back already."


async def test_a_part_without_its_coordinator_says_so_and_has_no_buttons(tab):
    node = tab.http.node
    await Transaction(node, await node.create_topic()).take_part()
    (part,) = await listed(tab)
    text = words(await tab.text(url("transaction", id=part)))
    assert "Its producer has not stored the message that decides" in text
    assert "Commit" not in text
    assert "answers checks" not in text


async def test_a_part_of_an_incomplete_transaction_is_listed_and_left_to_the_operator(tab, monkeypatch):
    prepared = await prepare_across_shards(tab)
    incomplete = {"inherited": Inherited.INCOMPLETE}
    monkeypatch.setattr(transactions, "HalfInfo", lambda **fields: HalfInfo(**fields | incomplete))
    part = next(each for each in await listed(tab) if each != prepared["id"])
    text = words(await tab.text(url("transaction", id=part)))
    assert "Commit Roll back" in text
    assert "Check now" not in text


async def test_keys_are_read_within_a_limit_and_shown_only_to_readers_of_their_topic(tab, monkeypatch):
    prepared = await prepare(tab.http, *MESSAGES)
    key = await add_user(tab.http, "ann", "describe cluster", "consume topic bills")
    await tab.http.ok("PUT /v1/auth", json=enforcing())
    await tab.post(url("login"), credential=key)
    for address in (url("transactions"), url("transaction", id=prepared["id"])):
        assert re.findall(r"\w+-key", words(await tab.text(address))) == ["bills-key"]
    monkeypatch.setattr(contents, "READ_BYTES_MAX", 0)
    assert words(await tab.text(url("transactions"))).count("keys not shown") == 3


async def test_the_timeline_has_the_error_of_a_failed_delivery(tab):
    prepared = await prepare(tab.http, ("orders", "a"))
    await tab.http.ok(f"POST /v1/transactions/{prepared['transaction_id']}/commit")
    (message,) = await tab.http.receive("wait_ms=30000")
    await tab.http.ok("POST /v1/nack", json={"receipts": [message["receipt"]], "reason": "no IBAN", "delay_ms": 60_000})
    assert re.search(
        "Failed in billing.*Last error: no IBAN", words(await tab.text(url("transaction", id=prepared["id"])))
    )


async def test_a_search_shows_a_transaction_over_several_topics_as_one_row_with_its_keys(tab, monkeypatch):
    monkeypatch.setattr("tallymq.service.fronts.http.console.pages.search.SCAN_S", 10)
    prepared = await prepare(tab.http, *((topic, key) for topic in TOPICS for key in ("shared", f"{topic}-key")))
    page = await tab.text(url("search", q="shared"))
    assert re.findall(r'transaction\?id=(\w+)"', page) == [prepared["id"]]
    assert all(f"{topic}-key" in page for topic in TOPICS)
