"""Messages and checks, from a node to a receiver."""

import asyncio
import json
import socket
import ssl
import threading

import pytest
from aiohttp import web
from cloudevents.core.bindings.http import HTTPMessage, from_http_event

from tallymq import AsyncTally
from tallymq.service.core.access.authorizer import SYSTEM
from tallymq.service.core.simple.model import Message
from tallymq.service.features.webhooks import delivery
from tallymq.txn.model.commands import Acknowledge, Lease, NegativeAcknowledge
from tallymq.txn.model.types import TransactionState
from tests.service.features.webhooks.support import ANONYMOUS, ATTEMPTS, eventually, webhook_node
from tests.support.certificates import Authority
from tests.support.receiver import OTHER_SECRET, SECRET, Receiver
from tests.support.waiting import until


def cloud_event(request):
    return from_http_event(HTTPMessage(request.headers, request.body))


def commands(hooks, kind):
    return [each for shard in hooks.node.host.shards.values() for each in shard.commands if isinstance(each, kind)]


def attempts(receiver):
    return [each.event["tallymqattempt"] for each in receiver.requests]


async def test_what_a_repeated_request_publishes_has_one_idempotency_key(hooks, receiver):
    await hooks.publish("order")
    await hooks.create()
    await hooks.until_settled()
    for run in range(2):
        await hooks.publish(run, derived_from=f"{receiver.requests[0].event['tallymqcause']}:1")
    await hooks.until_settled()
    order, payment, copy = receiver.requests
    assert order.id != payment.id == copy.id


async def test_a_message_arrives_as_a_signed_cloud_event_and_is_acknowledged(hooks, receiver):
    (identifier,) = await hooks.publish({"name": "李雷"}, key="k", tag="paid", headers={"région": "a\nb"})
    await hooks.create()
    await hooks.until_settled()
    (request,) = receiver.requests
    event = cloud_event(request)
    assert (request.is_signed_by(SECRET), request.is_signed_by(OTHER_SECRET)) == (True, False)
    assert request.id == request.headers["Idempotency-Key"] == event.get_id() == identifier
    assert (event.get_data(), event.get_extension("tallymqtag")) == ({"name": "李雷"}, "paid")
    assert json.loads(event.get_extension("tallymqheaders")) == {"région": "a\nb"}
    sample = b'tallymq_webhook_requests_total{group="billing",kind="messages",outcome="ok"} 1.0'
    assert sample in hooks.node.node.parts.core.metrics.page()


@pytest.mark.long
async def test_events_keep_their_attributes_and_compressed_bodies_arrive_plain(hooks, receiver):
    own = {"ce-specversion": "1.0", "ce-id": "7", "ce-source": "/shop", "ce-type": "paid", "ce-tallymqtag": "false"}
    (identifier,) = await hooks.publish(1, headers=own)
    large = b"\xff" * (3 << 20)
    async with AsyncTally(f"tally://{hooks.node.node.address}", compression="zstd", timeout_s=60) as tally:
        for _ in range(6):
            await tally.publish("orders", large)
    await hooks.create()
    await hooks.until_settled()
    events = {each.id: cloud_event(each) for each in receiver.requests}
    first = events.pop(identifier)
    assert (first.get_id(), first.get_type(), first.get_extension("tallymqtag")) == ("7", "paid", None)
    assert [each.get_data() == large for each in events.values()] == [True] * 6
    assert attempts(receiver) == [1] * 7


async def test_410_disables_a_webhook_until_it_is_updated_and_spends_no_attempt(hooks, receiver):
    receiver.answer = lambda _: 410
    await hooks.publish(1, 2)
    await hooks.create(concurrency=1)
    described = await eventually(
        lambda: hooks.admin.webhooks.get_webhook(SYSTEM, "billing"),
        lambda found: found.webhook.disabled_ms and found.status.server,
    )
    assert (described.status.state, described.status.last_error[:8], receiver.data) == ("disabled", "HTTP 410", [1])
    assert b'tallymq_webhook_up{group="billing",kind="messages"} 0.0' in hooks.node.node.parts.core.metrics.page()
    receiver.answer = lambda _: 204
    await hooks.update()
    await hooks.until_settled()
    assert (sorted(receiver.data), attempts(receiver)) == ([1, 1, 2], [1, 1, 1])


async def test_a_rejected_message_is_retried_after_retry_after_and_ends_as_a_dead_letter(hooks, receiver):
    answers = [web.Response(status=500, headers={"Retry-After": "0.125"}), 404, 422]
    receiver.answer = lambda _: answers.pop(0)
    await hooks.publish(1)
    await hooks.create()
    (dead,) = await eventually(hooks.dead_letters)
    assert (dead.reason, attempts(receiver)) == ("HTTP 422", [1, 2, 3])
    assert [each.delay_ms for each in commands(hooks, NegativeAcknowledge)] == [125, 0, 0]


@pytest.mark.long
async def test_requests_that_end_in_turn_share_their_acknowledgement_and_the_next_lease(hooks, receiver, monkeypatch):
    async def answer(request):
        await eventually(hooks.status, lambda status: status.succeeded == request.data)
        return 200

    monkeypatch.setattr(delivery, "LINGER_S", 600)
    receiver.answer = answer
    await hooks.publish(*range(8))
    await hooks.create(concurrency=4)
    await hooks.until_settled()
    assert (len(commands(hooks, Acknowledge)), {each.records_max for each in commands(hooks, Lease)}) == (2, {4})


@pytest.mark.long
async def test_a_slow_request_holds_back_no_others(hooks, receiver):
    async def answer(request):
        await until(lambda: request.data or len(receiver.requests) == 6)
        return 200

    receiver.answer = answer
    await hooks.publish(*range(6))
    await hooks.create(concurrency=2)
    await hooks.until_settled()
    assert attempts(receiver) == [1] * 6


@pytest.mark.long
async def test_the_rate_limit_of_the_group_paces_the_requests(hooks, receiver):
    async with AsyncTally(f"tally://{hooks.node.node.address}", timeout_s=60) as tally:
        await tally.admin.update_group("billing", max_rate=5)
    await hooks.publish(*range(12))
    await hooks.create()
    await hooks.until_settled()
    assert sorted(receiver.data) == list(range(12))
    assert max(each.records_max for each in commands(hooks, Lease)) < 12


@pytest.mark.long
async def test_a_name_is_resolved_on_a_separate_thread_and_verified_by_webhook_ca(tmp_path, monkeypatch):
    def strict_as_in_python_3_13():
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    def resolve(_host, port, *_):
        threads.add(threading.current_thread().name.partition("_")[0])
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port))]

    monkeypatch.setattr(ssl, "create_default_context", strict_as_in_python_3_13)
    made = Authority(tmp_path / "ca", has_key_usage=False)
    threads, files, tls = set(), made.issue("localhost"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(files.certificate, files.key)
    settings = {"webhook_targets": "localhost", "webhook_ca": str(made.path)}
    async with Receiver(tls=tls) as receiver, webhook_node(tmp_path, receiver, **settings) as hooks:
        monkeypatch.setattr(socket, "getaddrinfo", resolve)
        await hooks.publish(1)
        await hooks.create(url=f"https://localhost:{receiver.port}")
        await hooks.until_settled()
        assert (receiver.data, threads) == ([1], {"webhook-dns"})


@pytest.mark.long
@pytest.mark.parametrize("count", [1, 5])
async def test_an_outage_spends_no_attempts(tmp_path, count):
    async with Receiver(listens=False) as receiver, webhook_node(tmp_path, receiver) as hooks:
        await hooks.publish(*range(count))
        await hooks.create()
        status = await eventually(hooks.status, lambda status: status.failed > count * ATTEMPTS)
        assert (status.state, status.last_error[:14]) == ("down", "cannot connect")
        outages = (429, 502, 503, 504, 521, 522, 523, 524)
        receiver.answer = lambda _: outages[len(receiver.requests) % len(outages)]
        await receiver.listen()
        await until(lambda: len(receiver.requests) > max(count * ATTEMPTS, len(outages)))
        receiver.answer = lambda _: 200
        await hooks.until_settled()
        assert (set(attempts(receiver)), await hooks.dead_letters()) == ({1}, [])
        assert (await eventually(hooks.status, lambda status: status.succeeded == count)).state == "active"


@pytest.mark.long
@pytest.mark.parametrize("concurrency", [1, 16])
async def test_messages_that_look_like_an_outage_block_no_others_and_become_dead_letters(hooks, receiver, concurrency):
    async def dead_after_more_traffic():
        published.extend(await hooks.publish("good"))
        return await hooks.dead_letters()

    published = []
    receiver.answer = lambda request: 502 if request.data == "bad" else 200
    await hooks.publish(*["bad"] * 4)
    await hooks.create(concurrency=concurrency)
    await eventually(dead_after_more_traffic, lambda dead: len(dead) == 4)
    await hooks.until_settled()
    assert len(await hooks.dead_letters()) == 4
    assert receiver.data.count("good") == len(published)


async def test_a_single_message_is_retried_after_a_503(hooks, receiver):
    receiver.answer = lambda _: 503 if len(receiver.requests) == 1 else 200
    await hooks.create()
    await hooks.publish(1)
    await hooks.until_settled()
    assert attempts(receiver) == [1, 1]


@pytest.mark.long
async def test_retry_after_pauses_an_unavailable_endpoint_until_the_webhook_is_updated(hooks, receiver):
    receiver.answer = lambda _: web.Response(status=429, headers={"Retry-After": "3600"})
    await hooks.publish(1, 2)
    await hooks.create(concurrency=1)
    await hooks.until_state("down")
    await hooks.create("shop", "")
    await eventually(lambda: hooks.admin.webhooks.list_webhooks(SYSTEM), lambda all_: all_[1].status.state == "active")
    assert receiver.data == [1]
    receiver.answer = lambda _: 200
    await hooks.update()
    await hooks.until_settled()
    assert receiver.data == [1, 1, 2]


@pytest.mark.long
async def test_keys_keep_their_order_through_failures_within_the_concurrency_limit(hooks, receiver):
    async def answer(request):
        await until(lambda: receiver.in_flight_max >= 3)
        is_first = [each.id for each in receiver.requests].count(request.id) == 1
        return (200, 500, 503)[request.data % 3] if is_first else 200

    receiver.answer = answer
    await hooks.admin.topics.create_topic(SYSTEM, "ordered", 2, ordered_by_key=True)
    for key in "abcde":
        await hooks.publish(*range(4), topic="ordered", key=key)
    await hooks.create(topic="ordered", concurrency=3)
    await until(lambda: len(receiver.requests) == 30)
    for key in "abcde":
        assert [each.data for each in receiver.requests if each.event["tallymqkey"] == key] == [0, 1, 1, 2, 2, 3]
    assert receiver.in_flight_max == 3


@pytest.mark.long
async def test_starting_at_the_latest_message_skips_only_those_from_before_the_creation(hooks, receiver):
    await hooks.publish("before")
    shard = hooks.node.host.shards[0]
    published_ms = shard.clock_ms
    await until(lambda: shard.clock_ms > published_ms)
    await hooks.create(latest=True)
    await hooks.publish("after")
    await hooks.until_settled()
    assert receiver.data == ["after"]


@pytest.mark.long
async def test_deletion_lets_the_request_in_flight_finish_and_sends_no_more(hooks, receiver):
    answer = asyncio.Future()
    receiver.answer = lambda _: answer
    await hooks.publish(1)
    await hooks.create()
    consumers = hooks.node.node.parts.data.consumers
    await until(lambda: receiver.requests and consumers.count("billing"))
    await hooks.admin.webhooks.delete_webhook(SYSTEM, "billing")
    await until(lambda: not consumers.count("billing"))
    answer.set_result(200)
    await hooks.until_settled()
    await until(lambda: b"tallymq_webhook_up{" not in hooks.node.node.parts.core.metrics.page())
    assert receiver.data == [1]


@pytest.mark.long
async def test_a_check_is_repeated_until_an_answer_decides(tmp_path, receiver):
    def answer(request):
        decision = request.data["messages"][0]["body"] if request.data["attempt"] > 1 else "unknown"
        return web.json_response({"decision": decision})

    async def states():
        found = [await hooks.admin.transactions.get_transaction(SYSTEM, bytes.fromhex(each.id)) for each in prepared]
        return [each[0].state for each in found]

    receiver.answer = answer
    async with webhook_node(tmp_path, receiver, orphan_after_ms="0", check_after_ms="1000") as hooks:
        await hooks.create("shop", "")
        messages = [Message("orders", body) for body in (b"commit", b"rollback")]
        prepared = [await hooks.simple.prepare(ANONYMOUS, "shop", [each]) for each in messages]
        await eventually(states, [TransactionState.COMMITTED, TransactionState.ROLLED_BACK].__eq__)
    assert all(each.is_signed_by(SECRET) for each in receiver.requests)
    assert {cloud_event(each).get_subject() for each in receiver.requests} == {each.id for each in prepared}
