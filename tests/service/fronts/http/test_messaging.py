"""Producing and consuming over HTTP."""

import asyncio
import io
import json

import pytest

from tallymq.proto import admin_pb2
from tallymq.service.fronts.http.json_text import DEPTH_MAX, as_json
from tests.service.fronts.http.client import Http
from tests.support.service.publishing import compressed, publish_records
from tests.support.waiting import until

pytestmark = pytest.mark.sample(1, rest="long")

PUBLISH = "POST /v1/topics/orders/messages"
RECEIVE = "POST /v1/topics/orders/groups/billing/receive"


@pytest.mark.parametrize(
    ("body", "content_type", "shown"),
    [
        (b'{"a":1}', "application/x-www-form-urlencoded", {"body": '{"a":1}', "json": {"a": 1}, "headers": {}}),
        (b"a=%41+b\r\n", "text/plain", {"body": "a=%41+b\r\n", "headers": {"content-type": "text/plain"}}),
        (b"\xff\x00", "image/png", {"body_base64": "/wA=", "headers": {"content-type": "image/png"}}),
        (b"{oops", "application/json", {"body": "{oops", "headers": {"content-type": "application/json"}}),
        (b"[" * 5_000 + b"]" * 5_000, "", {"body": "[" * 5_000 + "]" * 5_000, "headers": {}}),
        (b"9" * 5_000, "", {"body": "9" * 5_000, "headers": {}}),
        (b"", "", {"body": "", "headers": {}}),
    ],
    ids=["curl", "text", "binary", "broken json", "deep json", "huge number", "empty"],
)
async def test_a_body_is_stored_as_it_is_and_shown_readably(
    http: Http, body: bytes, content_type: str, shown: dict[str, object]
) -> None:
    sent = await http.ok(PUBLISH, data=body, headers={"Content-Type": content_type} if content_type else {})
    (message,) = await http.receive()
    assert [message["id"]] == sent["message_ids"]
    assert {name: message[name] for name in ("body", "json", "body_base64", "headers") if name in message} == shown
    bare = await http.send("POST /v1/topics/orders/groups/other/receive/binary")
    assert (bare.body, bare.headers.get("Content-Type")) == (body, shown["headers"].get("content-type"))


async def test_key_tag_and_headers_come_from_the_query_or_from_headers(http: Http) -> None:
    await http.ok(f"{PUBLISH}?key=%E9%9F%A9+1&tag=new&header=Trace=a=b&header=line=x%0D%0Ay", data=b"1")
    named = {"Tallymq-Key": "韩%201", "tallymq-tag": "new", "Tallymq-Header-Trace": "100%"}
    await http.ok(PUBLISH, data=b"2", headers=named)
    first, second = await http.receive("max_messages=5")
    assert (first["key"], first["tag"], first["headers"]) == ("韩 1", "new", {"Trace": "a=b", "line": "x\r\ny"})
    assert (second["key"], second["tag"], second["headers"]) == ("韩 1", "new", {"trace": "100%"})
    bare = await http.send("POST /v1/topics/orders/groups/other/receive/binary")
    assert (bare.headers["Tallymq-Key"], bare.headers["Tallymq-Header-line"]) == ("%E9%9F%A9%201", "x%0D%0Ay")
    assert await http.ok("POST /v1/ack", json={"receipts": [bare.headers["Tallymq-Receipt"]]}) is None


async def test_a_delivery_time_holds_a_message_back(http: Http) -> None:
    later_ms = (await http.ok("GET /v1/nodes/node-1"))["report"]["time_ms"] + 3_600_000
    await http.ok(f"{PUBLISH}?delivery_time_ms={later_ms}", data=b"1")
    await http.ok(PUBLISH, data=b"2", headers={"Tallymq-Delivery-Time-Ms": str(later_ms)})
    assert (await http.ok("GET /v1/topics/orders"))["topic"]["queues"][0]["delayed"] == 2
    assert (await http.send(f"{RECEIVE}/binary")).status == 204


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
async def test_a_batch_takes_text_json_and_binary_bodies(http: Http, encoding: str) -> None:
    text = """{"messages": [\r\n
        {"topic": "orders", "body": "韩 [[[", "key": "k", "headers": {"A": "b"}},
        {"topic": "orders", "json": {"amount": 100.10, "n": 12345678901234567890}, "headers": null},
        {"topic": "orders", "json": null},
        {"topic": "orders", "body_base64": "/w\\nA="}]}"""
    await http.ok("POST /v1/messages", data=text.encode(encoding))
    reply = await http.send(f"{RECEIVE}?max_messages=9")
    assert b'"json":{"amount": 100.10, "n": 12345678901234567890}' in reply.body
    first, second, third, fourth = json.loads(reply.body)["messages"]
    assert (first["body"], first["key"], first["headers"]) == ("韩 [[[", "k", {"A": "b"})
    assert (second["headers"], third["body"]) == ({"content-type": "application/json"}, "null")
    assert fourth["body_base64"] == "/wA="


async def test_json_in_another_encoding_is_refused(http: Http) -> None:
    for encoding in ("utf-16", "utf-16-be", "utf-32", "latin-1"):
        text = '{"messages": [{"topic": "orders", "body": "café"}]}'
        reply = await http.send("POST /v1/messages", data=text.encode(encoding))
        assert reply.problem == (400, "MALFORMED_REQUEST")
        assert b"the body is not UTF-8" in reply.body


@pytest.mark.parametrize(
    "body", [b'"\\ud800"', b'"\xff"', b'"a\nb"', b'"\\x"', b"01", b"1 2", b"[1,]", b"NaN", b'1},{"a":2']
)
def test_a_body_that_would_break_a_reply_is_not_embedded_in_it(body: bytes) -> None:
    assert as_json(body) is None


async def test_only_brackets_outside_strings_count_as_depth(http: Http) -> None:
    deepest = json.loads("[" * (DEPTH_MAX - 3) + "]" * (DEPTH_MAX - 3))
    noise = {"topic": "orders", "body": '\\"' + "[{" * DEPTH_MAX + "\\"}
    await http.ok("POST /v1/messages", json={"messages": [noise, {"topic": "orders", "json": deepest}]})
    deeper = {"messages": [noise, {"topic": "orders", "json": [deepest]}]}
    assert (await http.send("POST /v1/messages", json=deeper)).problem == (400, "MALFORMED_REQUEST")


async def test_an_idempotency_key_is_the_request_id(http: Http) -> None:
    first = await http.ok(PUBLISH, data=b"a", headers={"Idempotency-Key": '"order-1"'})
    batch = {"messages": [{"topic": "orders", "body": "a"}]}
    assert await http.ok(f"{PUBLISH}?request_id=order-1", data=b"a") == first | {"duplicate": True}
    assert (await http.ok("POST /v1/messages", json=batch, headers={"Idempotency-Key": "order-1"}))["duplicate"]
    assert (await http.ok("POST /v1/messages", json=batch | {"request_id": "order-1"}))["duplicate"]
    other = await http.send(PUBLISH, data=b"b", headers={"Idempotency-Key": "order-1"})
    assert other.problem == (409, "REQUEST_ID_REUSED")
    assert len(await http.receive("max_messages=9")) == 1


async def test_a_too_large_transaction_is_refused_in_the_callers_words(http: Http) -> None:
    messages = [{"topic": "orders", "key": "k"}] * 20_000
    reply = await http.send("POST /v1/transactions", json={"producer_group": "shop", "messages": messages})
    assert reply.problem == (400, "TOO_MANY_ITEMS")
    assert "This transaction has 20,000 messages; the limit is 1,000" in reply.body.decode()


async def test_transactions_are_decided_directly_or_after_a_check(http: Http) -> None:
    await http.ok("PUT /v1/topics/eu/audit")
    both = [{"topic": "orders", "body": "lost"}, {"topic": "eu/audit", "body": "lost"}]
    lost = await http.ok("POST /v1/transactions", json={"producer_group": "eu/shop", "messages": both})
    await http.ok(f"POST /v1/transactions/{lost['transaction_id']}/rollback")
    late = await http.send(f"POST /v1/transactions/{lost['transaction_id']}/commit")
    assert late.problem == (409, "ALREADY_ROLLED_BACK")

    prepare = "POST /v1/topics/eu/audit/transactions?producer_group=eu/shop&check_after_ms=1000"
    kept = await http.ok(prepare, data=b'{"a":1}', headers={"Idempotency-Key": "order-2"})
    assert await http.receive(topic="eu/audit") == []
    (check,) = (await http.ok("POST /v1/producer-groups/eu/shop/checks?wait_ms=50000"))["checks"]
    assert (check["id"], check["request_id"], check["messages"][0]["json"]) == (kept["id"], "order-2", {"a": 1})
    await http.ok(f"POST /v1/transactions/{check['transaction_id']}/commit")
    assert [each["id"] for each in await http.receive("max_messages=9", "eu%2Faudit")] == kept["message_ids"]
    assert (await http.ok(f"GET /v1/transactions/{kept['id']}"))["transaction"]["state"] == "committed"


async def test_neither_a_release_nor_a_first_crash_uses_an_attempt(http: Http) -> None:
    await http.ok(PUBLISH, data=b"a")
    (first,) = await http.receive()
    await http.ok("POST /v1/release", json={"receipts": [first["receipt"]]})
    (second,) = await http.receive("lease_ms=1000")
    (third,) = await http.receive("manual_attempts&wait_ms=50000")
    assert [(each["attempt"], each["suspect"]) for each in (second, third)] == [(1, False), (1, True)]
    await http.ok("POST /v1/extend", json={"receipts": [third["receipt"]], "begin_attempt": True})
    await http.ok("POST /v1/release", json={"receipts": [third["receipt"]]})
    bare = await http.send("POST /v1/topics/orders/groups/billing/receive/binary")
    assert (bare.headers["Tallymq-Suspect"], bare.headers["Tallymq-Attempt"]) == ("true", "1")


async def test_a_run_of_a_key_can_be_received_and_postponed(http: Http) -> None:
    await http.ok("PUT /v1/topics/rows", json={"queue_count": 1, "settings": {"order": "key"}})
    await http.ok("POST /v1/messages", json={"messages": [{"topic": "rows", "key": "a", "body": "x"}] * 3})
    first, second = await http.receive("max_messages=9&max_per_key=2", topic="rows")
    assert int(second["fencing_token_str"]) > int(first["fencing_token_str"])
    await http.ok("POST /v1/release", json={"receipts": [first["receipt"]], "delay_ms": 3_600_000})
    assert await http.receive(topic="rows") == []


async def test_bodies_are_decompressed_on_request(http: Http) -> None:
    await publish_records(http.node, compressed(b"x" * 2_000))
    page = await http.ok("POST /v1/topics/orders/read", json={"start_at_earliest": True, "decompress": True})
    found = [*page["messages"], *await http.receive("decompress")]
    assert [(each["compression"], each["body"]) for each in found] == [("", "x" * 2_000)] * 2


@pytest.mark.parametrize(
    ("written", "stored"),
    [
        (b"r" * (2 << 20), "r" * 1_021 + "\u2026"),
        (b"\xff \\ud83d \\ude00 \\ud83d\\ude00 \\\\ud83d", "\ufffd \ufffd \ufffd \U0001f600 \\ud83d"),
    ],
    ids=["long", "invalid"],
)
async def test_no_reason_fails_a_nack(http: Http, written: bytes, stored: str) -> None:
    await http.ok(PUBLISH, data=b"a")
    (leased,) = await http.receive()
    body = b'{"receipts": ["%s"], "dead_letter": true, "reason": "%s"}' % (leased["receipt"].encode(), written)
    await http.ok("POST /v1/nack", data=io.BytesIO(body))
    (letter,) = (await http.ok("GET /v1/topics/orders/groups/billing/dead-letters"))["dead_letters"]
    assert letter["reason"] == stored


async def test_leases_are_extended_returned_and_dead_lettered(http: Http) -> None:
    await http.ok(PUBLISH, data=b"a")
    (first,) = await http.receive("lease_ms=60000")
    stale = {"receipts": [first["receipt"]]}
    await http.ok("POST /v1/extend", json=stale | {"lease_ms": 90_000})
    await http.ok("POST /v1/nack", json=stale | {"delay_ms": 1})
    (second,) = await http.receive("wait_ms=50000")
    assert (second["id"], second["attempt"]) == (first["id"], 2)
    assert (await http.send("POST /v1/ack", json=stale)).problem == (409, "LEASE_LOST")
    await http.ok("POST /v1/nack", json={"receipts": [second["receipt"]], "dead_letter": True, "reason": "no stock"})
    dead = "/v1/topics/orders/groups/billing/dead-letters"
    assert [each["reason"] for each in (await http.ok(f"GET {dead}"))["dead_letters"]] == ["no stock"]
    assert (await http.ok(f"DELETE {dead}?queue=0"))["deleted"] == 1


@pytest.mark.parametrize("path", ["topics/orders/groups/billing/receive", "producer-groups/shop/checks"])
async def test_a_client_that_disconnects_cancels_its_long_poll(http: Http, path: str) -> None:
    draining = http.node.node.parts.data.draining
    _, writer = await asyncio.open_connection("127.0.0.1", http.port)
    writer.write(f"POST /v1/{path}?wait_ms=60000 HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
    await until(lambda: draining.in_flight)
    writer.close()
    await until(lambda: not draining.in_flight, timeout_s=30)
    await http.ok(PUBLISH, data=b"a")
    assert [each["attempt"] for each in await http.receive("wait_ms=20000")] == [1]


async def test_a_draining_node_ends_long_polls_and_rejects_new_calls(http: Http) -> None:
    poll = asyncio.ensure_future(http.send(f"{RECEIVE}?wait_ms=60000"))
    await until(lambda: http.node.node.parts.data.draining.in_flight)
    await http.node.node.drain(grace_s=30)
    assert (await poll).status in (200, 503)
    assert (await http.send(PUBLISH, data=b"a")).problem == (503, "SHUTTING_DOWN")


async def test_receive_is_refused_with_a_filter_that_differs_from_an_operators(http: Http) -> None:
    update = admin_pb2.UpdateGroupRequest(name="billing", topic="orders", options={"tags": "a"}, create=True)
    await http.node.admin.UpdateGroup(update)
    refused = await http.send(f"{RECEIVE}?tags=b")
    assert refused.problem[1] == "FILTER_CONFLICT"
    assert b"An operator has set another filter" in refused.body


async def test_receive_and_read_take_a_filter_and_read_continues_from_its_cursor(http: Http) -> None:
    read = "POST /v1/topics/orders/read"
    cursor = (await http.ok(read))["cursor"]
    for number, tag in enumerate("abab"):
        await http.ok(f"{PUBLISH}?tag={tag}&header=n={number}", data=str(number).encode())
    assert [each["body"] for each in await http.receive("max_messages=9&tags=a||c&where=n+>+0")] == ["2"]
    assert (await http.send(f"{RECEIVE}?tags=b")).problem[1] == "FILTER_CONFLICT"
    first = await http.ok(read, json={"cursor": cursor, "tags": "b"})
    second = await http.ok(read, json={"cursor": first["cursor"], "tags": "b"})
    assert [(each["messages"][0]["body"], each["more"]) for each in (first, second)] == [("1", True), ("3", False)]
    assert (await http.send(read, json={"cursor": cursor[1:]})).problem == (400, "ILLEGAL_CURSOR")


async def test_a_handlers_message_has_one_id_in_every_form(http: Http) -> None:
    await http.ok(PUBLISH, data=b"order")
    (order,) = await http.receive()
    derived_from = f"{order['cause']}:1"
    await http.ok(f"{PUBLISH}?derived_from={derived_from}&keys=a&keys=b", data=b"1")
    await http.ok(PUBLISH, data=b"2", headers={"Tallymq-Derived-From": derived_from})
    await http.ok("POST /v1/messages", json={"messages": [{"topic": "orders", "derived_from": derived_from}]})
    ids = [each["outbox_id"] for each in await http.receive("max_messages=5")]
    assert ids == [ids[0]] * 3 != [""] * 3


async def test_a_prepare_names_its_database_to_the_checks(http: Http) -> None:
    fields = {"producer_group": "shop", "database": "a" * 32, "check_after_ms": 1_000}
    bare = await http.ok("POST /v1/topics/orders/transactions", params=fields, data=b"1")
    batch = await http.ok("POST /v1/transactions", json=fields | {"messages": [{"topic": "orders"}]})
    (check,) = (await http.ok("POST /v1/producer-groups/shop/checks?wait_ms=30000"))["checks"]
    assert [each["database"] for each in (bare, batch, check)] == ["a" * 32] * 3
