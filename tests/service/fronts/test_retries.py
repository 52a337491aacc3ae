"""On every front, an error's hint, `retryable` flag and retry time hold for the call that was made."""

import asyncio
import json
from typing import Any

import grpc
import pytest

from tallymq import AsyncTally, TallyError
from tallymq.proto import admin_pb2, broker_pb2, messaging_pb2
from tallymq.proto.broker_logic.dead_letters import PLACE, Place
from tallymq.proto.refusals import Error
from tallymq.raftlog.errors import OutcomeUnknown
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding import router
from tallymq.service.core.operations.retries import REPEATS, Repeat, for_call
from tallymq.service.core.simple.errors import without_frames
from tallymq.service.fronts.http.api import ROUTES
from tallymq.service.fronts.rocketmq.status import status_of
from tests.service.fronts.http.client import Http, http_node
from tests.service.fronts.rocketmq import support as rocketmq
from tests.support.service.running import SECONDS, batch, bodies, error_info
from tests.support.tables import for_each

READS = ("Get", "List", "Browse", "Find", "Scan", "Read", "Route", "Checks", "Trace", "Watch")
HARMLESS = """
    Ack Acknowledge AddGrants AddUserKey BeginBackup Cancel CancelMessage CancelOperation CheckTransaction ClaimFilter
    Commit ConfirmBackup CreateMirror CreateTenant CreateTopic CreateUser CreateWebhook DecideTransaction DeleteGroup
    DeleteMirror DeleteTenant DeleteTopic DeleteUser DeleteUserKey DeleteWebhook DrainNode EndBackup Extend Join
    JoinGroup Nack NegativeAcknowledge PutGroup Release RemoveGrants RemoveNode ResizeCluster RollBack Rollback
    SyncShardTime EraseDeleted SetZones Postpone FinishUpgrade LeaveTopic ClaimGroup StartGroup MoveGroup
    SetAuthMode TransferShard UndrainNode UpdateGroup UpdateTenant UpdateTopic UpdateUserQuotas UpdateWebhook
    ResumeUser SuspendUser UpdateDefaultQuotas
    DeleteMqttSession DeleteRetainedMessage FenceSource PrepareBatch CommitBatch RollbackBatch
"""
"""The changes whose repeat has no further effect."""


def test_every_call_is_known_to_be_harmless_to_repeat_or_has_a_rule() -> None:
    services = [
        each for file in (admin_pb2, broker_pb2, messaging_pb2) for each in file.DESCRIPTOR.services_by_name.values()
    ]
    calls = [(f"{s.name}.{each.name}", each.name) for s in services for each in s.methods if not each.client_streaming]
    calls += [(route.call, route.name) for route in ROUTES]
    others = {call for call, name in calls if not name.startswith(READS) and name not in HARMLESS.split()}
    assert others == {call for call in REPEATS if not call.startswith(("RocketMQ.", "Remoting."))}


@for_each(Error)
def test_no_error_invites_a_repeat_that_would_take_effect_again(error: Error) -> None:
    definite = Refused(error, retry_after_ms=500).amended(definite=True)
    for call, (repeat, _) in REPEATS.items():
        assert for_call(definite, call, {}) is definite
        reported = for_call(definite.amended(definite=False), call, {})
        assert reported.row.retryable == (error.row.retryable and repeat.is_safe)
        assert bool(reported.retry_after_ms) == reported.row.retryable
        assert reported.row.hint.endswith(repeat.hint)
        assert (error.row.hint in reported.row.hint) != error.row.retryable


@pytest.mark.parametrize(
    ("call", "fields", "is_retryable"),
    [
        ("Admin.RedriveDeadLetters", {"after": PLACE.pack(*Place(1, 0, 5, stop=9))}, True),
        ("Admin.RedriveDeadLetters", {"after": PLACE.pack(*Place(1, 0, 5))}, False),
        ("Admin.DiscardDeadLetters", {"dry_run": True}, True),
        ("Admin.DeleteDeadLetters", {"until_time_ms": 5}, True),
        ("Admin.DeleteDeadLetters", {"until_time_ms": 0}, False),
        ("Admin.AddNode", {"dry_run": False}, False),
        ("Admin.DeleteTopic", {}, True),
        ("Messaging.Publish", {"identity": messaging_pb2.FrameIdentity(sequence=1)}, False),
        ("Messaging.Publish", {"idempotent": messaging_pb2.IdempotentBatch()}, True),
    ],
)
def test_the_request_decides_whether_a_repeat_is_safe(call: str, fields: dict[str, Any], is_retryable: bool) -> None:
    assert for_call(Refused(Error.TIMED_OUT), call, fields).row.retryable == is_retryable


def test_a_caller_without_frames_is_not_told_to_rebuild_one() -> None:
    row = without_frames(Refused(Error.QUEUE_COUNT_CHANGED)).row
    assert (row.retryable, "frame" in row.hint) == (True, False)
    assert not without_frames(Refused(Error.UNKNOWN_TOPIC)).row.retryable


def test_a_rocketmq_error_gives_the_retry_time_that_its_hint_mentions() -> None:
    assert status_of(Refused(Error.TOPIC_THROTTLED, retry_after_ms=250)).message.endswith("Retry time: 250 ms.")


@pytest.fixture
async def http(tmp_path):
    async with http_node(tmp_path) as client:
        await client.ok("PUT /v1/topics/orders", json={"queue_count": 1})
        await client.ok("PUT /v1/groups/billing")
        yield client


@pytest.fixture
def lost(http: Http, monkeypatch: pytest.MonkeyPatch) -> Http:
    """A node that applies every command, reports its outcome as unknown, and does not retry."""
    monkeypatch.setattr(router, "RETRYING_S_MAX", 0)
    for shard in http.node.host.shards.values():
        shard.fail_next += [OutcomeUnknown() for _ in range(1_000)]
    return http


async def advice(http: Http, line: str, **options: Any) -> tuple[bool, str]:
    reply = await http.send(line, **options)
    problem = json.loads(reply.body)
    assert (bool(reply.problem), problem["definite"]) == (True, False), problem
    return problem["retryable"], problem["hint"]


async def grpc_advice(call: Any, request: Any) -> tuple[bool, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call(request, timeout=SECONDS)
    facts = error_info(caught.value).metadata
    assert facts["definite"] == "false"
    return facts["retryable"] == "true", facts["hint"]


SAFE = True, Error.OUTCOME_UNKNOWN.row.hint


async def test_a_send_that_may_be_stored_is_retryable_only_with_a_request_id(lost: Http) -> None:
    unsafe, messages = (False, Repeat.STORES_AGAIN.hint), [{"topic": "orders"}]
    for number, (line, body) in enumerate(
        [
            ("POST /v1/topics/orders/messages", {}),
            ("POST /v1/topics/orders/transactions?producer_group=shop", {}),
            ("POST /v1/messages", {"messages": messages}),
            ("POST /v1/transactions", {"messages": messages, "producer_group": "shop"}),
        ]
    ):
        assert await advice(lost, line, json=body) == unsafe
        assert await advice(lost, line, json=body, headers={"Idempotency-Key": f"key-{number}"}) == SAFE
    assert await advice(lost, "POST /v1/messages", json={"messages": messages, "request_id": "in-body"}) == SAFE
    for call, request in [
        (lost.node.simple.Send, broker_pb2.SendRequest(messages=messages)),
        (lost.node.simple.Prepare, broker_pb2.PrepareTransactionRequest(messages=messages, producer_group="shop")),
    ]:
        assert await grpc_advice(call, request) == unsafe
        request.request_id = request.DESCRIPTOR.name
        assert await grpc_advice(call, request) == SAFE
    status = (await rocketmq.Client(lost.node.channel).send(rocketmq.message())).status
    assert status.message.endswith(f"[not definite] {Repeat.HAS_NEW_ID.hint}")


async def test_a_send_that_is_stored_in_part_has_no_retry_time_without_a_request_id(http: Http) -> None:
    await http.ok("PUT /v1/topics/paused", json={"queue_count": 1})
    await http.ok("PATCH /v1/topics/paused", json={"paused": True})
    body = {"messages": [{"topic": "orders"}, {"topic": "paused"}]}
    assert await advice(http, "POST /v1/messages", json=body) == (False, Repeat.STORES_AGAIN.hint)
    assert (await advice(http, "POST /v1/messages", json=body | {"request_id": "a"}))[0]


async def test_a_frame_that_may_be_stored_is_retryable_only_with_an_identity(lost: Http, producers) -> None:
    stream = await producers.open(lost.node.channel)
    for identified, kind, call, form in [
        (1, "publish", lost.node.messaging.Publish, messaging_pb2.PublishRequest),
        (2, "prepare", lost.node.messaging.Prepare, messaging_pb2.PrepareRequest),
    ]:
        for instance, wanted in [(0, (False, Repeat.STORES_FRAME_AGAIN.hint)), (identified, SAFE)]:
            request = form(producer_group="shop", batches=[batch("orders", bodies("a"))])
            request.identity.instance = instance
            assert await grpc_advice(call, request) == wanted
            request.identity.sequence += bool(instance)
            await stream.write(messaging_pb2.ProduceRequest(correlation=1, **{kind: request}))
            refusal = (await stream.read()).refusal
            assert (refusal.retryable, refusal.hint) == wanted
    stream.cancel()


async def test_administration_that_may_have_happened_is_retryable_only_if_a_repeat_is_harmless(lost: Http) -> None:
    line, unsafe = "POST /v1/topics/orders/groups/billing/reset", (False, Repeat.ACTS_AGAIN.hint)
    assert await advice(lost, line, json={"to": "latest"}) == unsafe
    assert await advice(lost, "PUT /v1/topics/other") == SAFE


async def test_a_publish_of_the_client_that_may_be_stored_is_retryable_only_with_a_request_id(
    lost: Http, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Or the leader would answer the client's own retry from its state.
    monkeypatch.setattr("tallymq.service.core.produce.retries.is_known", lambda *_: False)
    async with AsyncTally(f"tally://{lost.node.node.address}") as tally:
        await tally.admin.list_topics()
        calls = [tally.publish("orders", b"", request_id=each, timeout_s=1) for each in (None, "a")]
        errors = await asyncio.gather(*calls, return_exceptions=True)
    assert all(isinstance(each, TallyError) for each in errors)
    assert [(each.definite, each.retryable) for each in errors] == [(False, False), (False, True)]
