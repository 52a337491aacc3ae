"""The admin API over HTTP."""

import time

import pytest

from tallymq.proto import admin_pb2, messaging_pb2
from tallymq.service.fronts.http.admin import ADMIN_ROUTES
from tests.service.fronts.http.client import Http
from tests.support.service.running import SECONDS, batch, bodies

FIRST_ID = "ffffffffffffff07" + "00000001" + "00000000"
IDENTITY = messaging_pb2.FrameIdentity(instance=0xFFFFFFFFFFFFFF07, sequence=1)


def test_every_operator_call_has_one_route() -> None:
    methods = set(admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods_by_name) - {"Join", "GetAuthority"}
    methods -= {"GetMirrorSource", "BrowseForMirror"}
    methods -= {"BeginBackup", "ConfirmBackup", "GetBackupPage", "EndBackup"}
    assert sorted(route.name for route in ADMIN_ROUTES) == sorted(methods)


async def test_topics_and_groups_are_created_read_and_deleted(http: Http) -> None:
    made = await http.ok("PUT /v1/topics/shop/eu", json={"settings": {"order": "key", "retention_ms": 60_000}})
    assert made["topic"]["settings"].items() >= {"order": "key", "retention_ms": 60_000, "retention_bytes": 0}.items()
    changed = await http.ok("PATCH /v1/topics/shop/eu", json={"queue_count": 8, "retention_bytes": 1 << 30})
    retention = {"retention_bytes": 1 << 30, "retention_bytes_str": "1073741824"}
    assert changed["topic"]["settings"] == made["topic"]["settings"] | retention
    assert len((await http.ok("GET /v1/topics/shop%2Feu"))["topic"]["queues"]) == 8
    assert [each["name"] for each in (await http.ok("GET /v1/topics?after=orders&limit=5"))["topics"]] == ["shop/eu"]
    assert (await http.send("PUT /v1/topics/shop/eu")).problem == (409, "TOPIC_EXISTS")
    await http.ok("PUT /v1/groups/shop/billing", json={"settings": {"attempts_max": 3}})
    assert (await http.ok("GET /v1/groups/shop/billing"))["group"]["settings"]["attempts_max"] == 3
    assert (await http.ok("GET /v1/topics/shop/eu/groups/shop/billing/dead-letters"))["dead_letters"] == []
    assert await http.ok("DELETE /v1/groups/shop/billing") is None
    assert await http.ok("DELETE /v1/topics/shop/eu") is None
    assert (await http.send("GET /v1/topics/shop/eu")).problem == (404, "UNKNOWN_TOPIC")


async def test_a_word_of_a_path_is_part_of_a_name_only_after_an_escaped_slash(http: Http) -> None:
    await http.ok("PUT /v1/topics/orders%2Fmessages")
    refused = await http.send("DELETE /v1/topics/orders/messages")
    assert (refused.problem, refused.headers["Allow"]) == ((405, "METHOD_NOT_ALLOWED"), "POST")
    assert (await http.ok("GET /v1/topics/orders%2Fmessages"))["topic"]["name"] == "orders/messages"


async def test_messages_are_readable_and_have_the_ids_of_the_cli(http: Http) -> None:
    records = [*bodies('{"a": 1.10}'), messaging_pb2.Record(body=b"\xff", key=b"k")]
    request = messaging_pb2.PublishRequest(identity=IDENTITY, batches=[batch("orders", records, 0, 1)])
    await http.node.messaging.Publish(request, timeout=SECONDS)
    page = await http.ok("GET /v1/topics/orders/queues/0/messages")
    first, second = page["messages"]
    assert (first["id"], first["body"], first["json"], page["next_offset"]) == (FIRST_ID, '{"a": 1.10}', {"a": 1.1}, 2)
    assert (second["body_base64"], second["key"], second["offset"], "body" in second) == ("/w==", "k", 1, False)
    assert (await http.ok(f"GET /v1/messages/{second['id']}"))["record"]["body_base64"] == "/w=="
    for wrong, problem in [
        ("f" * 32, (404, "UNKNOWN_MESSAGE")),
        ("ff", (400, "ILLEGAL_ID")),
        ("x", (400, "ILLEGAL_ID")),
    ]:
        assert (await http.send(f"GET /v1/messages/{wrong}")).problem == problem


async def test_an_operator_pages_through_transactions_and_decides_one(http: Http) -> None:
    batches = [batch("orders", bodies("a", "b"), 0, 1)]
    request = messaging_pb2.PrepareRequest(identity=IDENTITY, producer_group="shop", batches=batches)
    await http.node.messaging.Prepare(request, timeout=SECONDS)
    page = await http.ok("GET /v1/transactions?in_doubt&limit=1")
    (first,) = page["transactions"]
    assert (first["transaction_id"], first["state"], first["handle"]["instance"]) == (
        FIRST_ID,
        "in_doubt",
        FIRST_ID[:16],
    )
    (second,) = (await http.ok(f"GET /v1/transactions?in_doubt=true&after={page['next']}"))["transactions"]
    assert second["transaction_id"] != FIRST_ID
    decide, why = f"POST /v1/transactions/{FIRST_ID}/decision", {"operator": "alice", "reason": "paid"}
    assert (await http.send(decide, json=why)).problem == (400, "MALFORMED_REQUEST"), "no rollback by default"
    assert (await http.ok(decide, json=why | {"commit": True}))["transaction"]["state"] == "committed"
    events = (await http.ok(f"GET /v1/transactions/{FIRST_ID}"))["events"]
    assert [each["kind"] for each in events][:2] == ["prepared", "decided"]


async def test_the_cluster_is_described_and_calls_are_counted(http: Http) -> None:
    assert (await http.ok("GET /v1/cluster"))["cluster"] == "tallymq"
    assert (await http.ok("GET /v1/nodes/node-1"))["report"]["shards"] == 4
    assert (await http.send("GET /v1/shards/9")).problem == (404, "UNKNOWN_SHARD")
    assert (await http.send("GET /v1/nothing")).problem == (404, "UNKNOWN_PATH")
    page = (await http.send("GET /metrics")).body.decode()
    for outcome, rpc in [("OK", "GetClusterStatus"), ("UNKNOWN_SHARD", "GetShard"), ("UNKNOWN_PATH", "Http")]:
        assert f'tallymq_calls_total{{outcome="{outcome}",rpc="{rpc}"}} 1.0' in page


async def test_a_group_is_paused_and_reset_and_its_inbox_key_changes(http: Http) -> None:
    sent = await http.ok("POST /v1/topics/orders/messages?key=k", data=b"x")
    group = "/v1/topics/orders/groups/billing"
    await http.ok("PATCH /v1/groups/billing", json={"create": True, "options": {"paused": True}})
    assert (await http.ok(f"POST {group}/receive?start_at_time_ms=1"))["messages"] == []
    await http.ok("PATCH /v1/groups/billing", json={"options": {"paused": False}})
    (old,) = (await http.ok(f"POST {group}/receive?wait_ms=30000"))["messages"]
    request = {"to": "earliest", "reapply": True, "request_id": "r", "operator": "ann"}
    done = (await http.ok(f"POST {group}/reset", json=request))["reset"]
    (new,) = (await http.ok(f"POST {group}/receive?wait_ms=30000"))["messages"]
    assert await http.ok(f"POST {group}/reset", json=request) == {"reset": done, "queues": []}
    assert (old["inbox_id"], new["id"]) == (sent["message_ids"][0],) * 2
    assert (new["replay_epoch"], new["attempt"], done["by"]) == (done["time_ms"], 1, "ann")
    assert new["inbox_id"] != old["inbox_id"]
    found = await http.ok("GET /v1/topics/orders/queues/0/search?key=k")
    assert ([each["id"] for each in found["messages"]], found["end_offset"]) == ([old["id"]], 1)


async def test_a_group_leaves_a_topic_unless_it_polls_it(http: Http) -> None:
    await http.ok("PATCH /v1/groups/idle", json={"create": True, "topic": "orders"})
    await http.ok("POST /v1/topics/orders/messages", data=b"x")
    await http.ok("POST /v1/topics/orders/groups/busy/receive?wait_ms=30000")
    assert (await http.send("POST /v1/topics/orders/groups/busy/leave")).problem == (409, "GROUP_IN_USE")
    assert (await http.ok("POST /v1/topics/orders/groups/idle/leave", json={"dry_run": True}))["unread"] == 1
    assert (await http.ok("POST /v1/topics/orders/groups/idle/leave"))["was_member"]
    assert (await http.ok("GET /v1/groups/idle"))["group"]["queues"] == []


async def test_a_group_starts_where_another_stands(http: Http) -> None:
    await http.ok("PATCH /v1/groups/stock", json={"create": True, "topic": "orders"})
    await http.ok("POST /v1/topics/orders/messages", data=b"passed")
    await http.ok("POST /v1/topics/orders/groups/stock/reset", json={"to": "latest"})
    sent = await http.ok("POST /v1/topics/orders/messages", data=b"unread")
    assert (await http.ok("POST /v1/topics/orders/groups/reports/start", json={"like": "stock"}))["unread"] == 1
    received = await http.ok("POST /v1/topics/orders/groups/reports/receive?wait_ms=30000")
    assert [each["id"] for each in received["messages"]] == sent["message_ids"]


async def test_a_priority_topic_delivers_urgent_messages_first(http: Http) -> None:
    await http.ok("PUT /v1/topics/jobs", json={"settings": {"priority": True}})
    await http.ok("POST /v1/topics/jobs/messages", data=b"low")
    await http.ok("POST /v1/topics/jobs/messages?priority=5", data=b"middle")
    await http.ok("POST /v1/topics/jobs/messages", data=b"high", headers={"Tallymq-Priority": "9"})
    found = (await http.ok("POST /v1/topics/jobs/groups/workers/receive?max_messages=2"))["messages"]
    assert [(each["body"], each["priority"]) for each in found] == [("high", 9), ("middle", 5)]


async def test_one_request_redrives_dead_letters_of_all_queues(http: Http) -> None:
    await http.ok("PUT /v1/topics/jobs")
    messages = [{"topic": "jobs", "key": str(number), "body": "x"} for number in range(8)]
    ids = (await http.ok("POST /v1/messages", json={"messages": messages}))["message_ids"]
    group, receipts = "/v1/topics/jobs/groups/workers", []
    while len(receipts) < len(ids):
        received = await http.ok(f"POST {group}/receive?max_messages=8&wait_ms=1000")
        receipts += [each["receipt"] for each in received["messages"]]
    await http.ok("POST /v1/nack", json={"receipts": receipts, "dead_letter": True, "reason": "down"})
    listed = await http.ok(f"GET {group}/dead-letters/messages?reason=down")
    assert sorted(each["message_id"] for each in listed["dead_letters"]) == sorted(ids)
    assert (await http.ok(f"POST {group}/dead-letters/discard", json={"message_id": ids[0]}))["count"] == 1
    first = await http.ok(f"POST {group}/dead-letters/redrive", json={"limit": 5})
    rest = await http.ok(f"POST {group}/dead-letters/redrive", json={"after": first["next"]})
    assert (first["count"], rest["count"], rest["next"]) == (5, 2, "")
    assert (await http.send(f"POST {group}/dead-letters/redrive", json={"after": "00"})).problem[1] == "OUT_OF_RANGE"


@pytest.mark.parametrize(
    ("order", "leaving", "including"),
    [("none", "redrive-unless-overtaken", {}), ("key", "redrive", {"include_overtaken": True})],
)
async def test_overtaken_dead_letters_are_marked_and_can_be_left_out(http: Http, order, leaving, including) -> None:
    await http.ok("PUT /v1/topics/jobs", json={"settings": {"order": order}})
    messages = [{"topic": "jobs", "key": str(number), "body": "x"} for number in range(8)]
    ids = (await http.ok("POST /v1/messages", json={"messages": messages}))["message_ids"]
    group, receipts = "/v1/topics/jobs/groups/workers", []
    while len(receipts) < len(ids):
        received = await http.ok(f"POST {group}/receive?max_messages=8&wait_ms=1000")
        receipts += [each["receipt"] for each in received["messages"]]
    await http.ok("POST /v1/nack", json={"receipts": receipts, "dead_letter": True})
    await http.ok("POST /v1/messages", json={"messages": messages[:5]})
    for path in ("dead-letters", "dead-letters/messages"):
        found = {
            each["message_id"]: each["overtaken"] for each in (await http.ok(f"GET {group}/{path}"))["dead_letters"]
        }
        assert [found[each] for each in ids] == ["yes"] * 5 + ["no"] * 3
    for path, body, count in ((leaving, {}, 3), ("redrive", including, 5)):
        done = await http.ok(f"POST {group}/dead-letters/{path}", json=body)
        assert done["left_out"] == (count == 3)
        assert (done["count"], sorted(done["overtaken_ids"]), done["checked"]) == (count, sorted(ids[:5]), True)


async def test_a_delayed_message_is_listed_and_cancelled(http: Http) -> None:
    await http.ok("PUT /v1/topics/jobs")
    message = {"topic": "jobs", "body": "x", "delivery_time_ms": time.time_ns() // 1_000_000 + 300 * 86_400_000}
    (sent,) = (await http.ok("POST /v1/messages", json={"messages": [message]}))["message_ids"]
    assert [each["message_id"] for each in (await http.ok("GET /v1/topics/jobs/delayed-messages"))["messages"]] == [
        sent
    ]
    assert [(await http.ok(f"POST /v1/messages/{sent}/cancel"))["already_cancelled"] for _ in "12"] == [False, True]
    assert (await http.send(f"POST /v1/messages/{FIRST_ID}/cancel")).problem == (404, "UNKNOWN_DELAYED_MESSAGE")
