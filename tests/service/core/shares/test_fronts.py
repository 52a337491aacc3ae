"""What a stranger costs and what a tenant can take, through the fronts of a node and of a gateway."""

import asyncio

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from tallymq import AsyncTally
from tallymq.proto import broker_pb2, messaging_pb2, rocketmq_pb2
from tallymq.proto.broker_pb2_grpc import BrokerStub
from tallymq.proto.messaging_pb2_grpc import MessagingStub
from tallymq.service.config.loading import load
from tallymq.service.config.settings import Address
from tallymq.service.core.access.authorizer import SYSTEM, Principal
from tallymq.service.core.consume.dead_letter_reads import DeadLetterReads
from tallymq.service.core.errors import Refused
from tallymq.service.features.mqtt.front.reasons import Reason
from tallymq.service.fronts.grpc import intake
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.fronts.http.proxy import Proxy
from tallymq.txn.model.commands import LeasedRange
from tests.service.features.mqtt.raw import Raw, publish_packet
from tests.support.service.running import SECONDS, batch
from tests.support.service.streams import error_of
from tests.support.waiting import until

LARGE = bytes(100_000)


def publish(server, tenant, body=b"x"):
    return server.http.send(f"POST /v1/topics/{tenant}/t/messages", data=body, headers=server.headers(tenant))


@pytest.mark.long
async def test_a_caller_without_a_valid_credential_is_answered_before_it_sends_its_request(node_server, gateway_server):
    await until(lambda: gateway_server.core.standing.turns_away(Principal()))
    for server in (node_server, gateway_server):
        channel = await server.channel()
        for caller in ("wrong", "anonymous"):
            for method in ("Broker/Send", "Messaging/Publish", "Messaging/Produce", "Messaging/Subscribe"):
                silent = channel.stream_stream(f"/tallymq.v1.{method}")(**server.options(caller))
                assert await error_of(silent.read()) == "UNAUTHENTICATED", (caller, method)
            reader, writer = await asyncio.open_connection("127.0.0.1", server.http.port)
            lines = ["POST /v1/topics/acme/t/messages HTTP/1.1", "Host: localhost", "Content-Length: 4000000"]
            lines += [f"{name}: {value}" for name, value in server.headers(caller).items()]
            writer.write("\r\n".join([*lines, "", ""]).encode())
            assert b" 401 " in await reader.readline()
            writer.close()
        send = channel.stream_stream("/apache.rocketmq.v2.MessagingService/SendMessage")
        reply = await send(metadata=[("x-mq-client-id", "one")], timeout=SECONDS).read()
        assert rocketmq_pb2.StatusResponse.FromString(reply).status.code == rocketmq_pb2.UNAUTHORIZED
        assert (await server.http.send("POST /console/login", data=LARGE)).problem == (413, "REQUEST_TOO_LARGE")


async def test_silent_strangers_lose_their_calls_to_a_health_check(node_server, monkeypatch):
    monkeypatch.setattr(intake, "STRANGERS_MAX", 2)
    channel = await node_server.channel()
    silent = [channel.stream_stream("/grpc.health.v1.Health/Check")(timeout=SECONDS) for _ in range(3)]
    codes = [asyncio.ensure_future(each.code()) for each in silent]
    assert await next(asyncio.as_completed(codes)) == grpc.StatusCode.RESOURCE_EXHAUSTED
    reply = await health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=SECONDS)
    assert reply.status == reply.SERVING
    for each in silent:
        each.cancel()
    await asyncio.wait(codes)


async def test_few_calls_of_strangers_are_read_at_a_time_and_a_burst_of_health_checks_passes(node_server, monkeypatch):
    channel = await node_server.channel()
    stub, request = health_pb2_grpc.HealthStub(channel), health_pb2.HealthCheckRequest()
    monkeypatch.setattr(intake, "STRANGER_WAIT_S", SECONDS)
    replies = await asyncio.gather(*(stub.Check(request, timeout=SECONDS) for _ in range(40)))
    assert {each.status for each in replies} == {health_pb2.HealthCheckResponse.SERVING}
    monkeypatch.setattr(intake, "STRANGER_WAIT_S", 0.01)
    silent = [channel.stream_stream("/grpc.health.v1.Health/Check")(timeout=SECONDS) for _ in range(10)]
    codes = [asyncio.ensure_future(each.code()) for each in silent]
    await until(lambda: sum(each.done() for each in codes) == 6)
    assert {each.result() for each in codes if each.done()} == {grpc.StatusCode.RESOURCE_EXHAUSTED}
    await stub.Check(request, timeout=SECONDS)
    for each in silent:
        each.cancel()
    await asyncio.wait(codes)


@pytest.mark.long
async def test_long_polls_of_one_tenant_lock_out_neither_a_neighbour_nor_an_administrator(node_server, gateway_server):
    for server in (node_server, gateway_server):
        await server.http.ok("GET /v1/users", headers=server.headers("admin"))
        await until(lambda server=server: server.core.standing.is_administrator("admin"))
        stub, pools = BrokerStub(await server.channel()), server.core.pools.by_name

        def receive(tenant, wait_ms, server=server, stub=stub):
            request = broker_pb2.ReceiveRequest(topic=f"{tenant}/t", consumer_group=f"{tenant}/g", wait_ms=wait_ms)
            return stub.Receive(request, **server.options(tenant))

        line = "POST /v1/topics/acme/t/groups/acme/g/receive?wait_ms=60000"
        polls = [asyncio.ensure_future(server.http.send(line, headers=server.headers("acme"))) for _ in range(8)]
        polls += [receive("acme", 50_000) for _ in range(8)]
        await until(lambda pools=pools: pools["http_requests"].used == pools["Broker.Receive"].used == 8)
        assert (await publish(server, "acme")).problem == (429, "TOO_MANY_STREAMS")
        assert await error_of(receive("acme", 0)) == "TOO_MANY_STREAMS"
        assert (await publish(server, "bolt")).status == 200
        await receive("bolt", 0)
        # Further tenants take the headroom.
        pools["http_requests"].charge("core/app", 2)
        assert (await publish(server, "bolt")).problem == (429, "TOO_MANY_STREAMS")
        await server.http.ok("GET /v1/users", headers=server.headers("admin"))
        for each in polls:
            each.cancel()


async def test_all_fronts_count_against_one_byte_budget(node_server):
    server, budget = node_server, node_server.core.pools.request_bytes
    channel = await server.channel()
    streams = {each: MessagingStub(channel).Produce(**server.options(each)) for each in ("acme", "bolt")}

    async def produce(tenant, body):
        frame = messaging_pb2.PublishRequest(batches=[batch(f"{tenant}/t", [messaging_pb2.Record(body=body)], 0, 1)])
        await streams[tenant].write(messaging_pb2.ProduceRequest(publish=frame))
        return (await streams[tenant].read()).refusal.name

    def send(tenant, body):
        request = broker_pb2.SendRequest(messages=[{"topic": f"{tenant}/t", "body": body}])
        return BrokerStub(channel).Send(request, **server.options(tenant))

    with budget.hold("acme/other", budget.limit):
        assert await error_of(send("acme", LARGE)) == "OVERLOADED"
        assert await produce("acme", LARGE) == "OVERLOADED"
        assert (await publish(server, "acme", LARGE)).problem == (429, "OVERLOADED")
        device = await (await Raw.open(server.mqtt_port)).connect("device", key=server.keys["acme"].split(":"))
        device.send(publish_packet("t", LARGE[:30_000]))
        assert await device.ending() == Reason.SERVER_BUSY
        device.close()
        for tenant, body in (("bolt", LARGE), ("acme", b"small")):
            await send(tenant, body)
            assert await produce(tenant, body) == ""
            assert (await publish(server, tenant, body)).status == 200
    for each in streams.values():
        each.cancel()
    await until(lambda: budget.used == 0)


async def test_a_tenant_has_a_share_of_proposals_of_a_link_and_of_mqtt_connections(node_server, gateway_server):
    parts = node_server.http.node.node.parts
    queues = [parts.data.admission._queues[number] for number in parts.cluster.shards]
    link = gateway_server.core.forwarding.router._rpc._peers["node-1"].shares
    for server, pools in ((node_server, queues), (gateway_server, [link])):
        for pool in pools:
            pool.charge("acme/other", pool.limit)
        assert (await publish(server, "acme")).problem == (429, "OVERLOADED")
        assert (await publish(server, "bolt")).status == 200
        for pool in pools:
            pool.give_back("acme/other", pool.limit)
            assert pool.used == 0
    # A tenant that is alone has the whole limit.
    devices = []
    for number, tenant in enumerate(["acme"] * 5 + ["bolt", "admin"]):
        key = node_server.keys[tenant].split(":")
        devices.append(await (await Raw.open(node_server.mqtt_port)).connect(str(number), key=key))
    reasons = [each.reason for each in devices]
    assert reasons == [Reason.SUCCESS] * 4 + [Reason.SERVER_UNAVAILABLE] + [Reason.SUCCESS] * 2
    for each in devices:
        each.close()


async def test_dead_letter_leases_need_a_group_and_have_a_share(node_server):
    parts = node_server.http.node.node.parts
    parts.core.pools.by_name["dead_letter_groups"].limit = 2

    async def extend(group, *, exists=True):
        tenant = group.partition("/")[0]
        if exists:
            await parts.core.simple.receive(SYSTEM, f"{tenant}/t", group, max_messages=1, wait_ms=0)
        leased = LeasedRange(f"{tenant}/t", 0, parts.cluster.topic(f"{tenant}/t").topic_id + 1, 0, 1)
        await parts.broker.call(DeadLetterReads.settle_dead_letter, SYSTEM, group, leased, 60_000)

    with pytest.raises(Refused, match="has no such dead letter"):
        await extend("acme/invented", exists=False)
    await extend("acme/one")
    await extend("acme/two")
    with pytest.raises(Refused, match="too many dead letters"):
        await extend("acme/three")
    await extend("bolt/one")


@pytest.mark.needs_linux
async def test_the_memory_alarm_sheds_new_messages_and_lets_consumers_go_on(node_server):
    server, alarm, acme = node_server, node_server.http.node.node.parts.memory, node_server.headers("acme")
    await server.http.ok("PATCH /v1/topics/bolt/t", json={"topic_class": "critical"}, headers=server.headers("admin"))
    assert (await publish(server, "acme")).status == 200
    threshold, alarm.threshold_bytes = alarm.threshold_bytes, 1 << 20
    await until(lambda: alarm.is_raised)
    assert (await publish(server, "acme")).problem == (429, "LOAD_SHED")
    assert (await publish(server, "bolt")).status == 200
    (message,) = (await server.http.ok("POST /v1/topics/acme/t/groups/acme/g/receive", headers=acme))["messages"]
    await server.http.ok("POST /v1/ack", json={"receipts": [message["receipt"]]}, headers=acme)
    assert b"tallymq_memory_alarm 1.0" in (await server.http.send("GET /metrics")).body
    alarm.threshold_bytes = threshold
    await until(lambda: not alarm.is_raised)
    assert (await publish(server, "acme")).status == 200


async def test_the_supervisor_asks_a_node_who_its_callers_are(node_server):
    proxy = Proxy([Address("127.0.0.1", node_server.http.port)], "secret", 8)
    settings = load(None, {}, {"listen_metrics": "127.0.0.1:0"})
    front = HttpFront(settings, Pages(bytes, lambda: (True, {})), 8, proxy=proxy)
    await front.bind()
    node_server.stack.push_async_callback(front.stop, 0)
    node_server.http.url, calls = front.api_url, proxy._admission._calls
    assert (await publish(node_server, "wrong", LARGE)).problem == (401, "UNAUTHENTICATED")
    with calls.hold("acme/other", 8):
        assert (await publish(node_server, "acme")).problem == (429, "TOO_MANY_STREAMS")
        assert (await publish(node_server, "bolt", LARGE)).status == 200
        calls.charge("core/app", 2)
        await node_server.http.ok("GET /v1/users", headers=node_server.headers("admin"))


async def test_a_reader_cannot_claim_the_next_ids_of_the_sdk(node_server):
    stub = MessagingStub(await node_server.channel())
    async with AsyncTally(f"tally://{node_server.address}", credential=node_server.keys["acme"]) as tally:
        seen = (await tally.publish("acme/t", b"first")).id
        for step in (1, 2):
            identity = {"instance": int(seen[:16], 16), "sequence": (int(seen[16:24], 16) + step) % (1 << 32)}
            claim = batch("acme/t", [messaging_pb2.Record(body=b"claim")], 0, 1)
            request = messaging_pb2.PublishRequest(identity=identity, batches=[claim])
            await stub.Publish(request, **node_server.options("acme"))
        assert (await tally.publish("acme/t", b"second")).id[:16] == seen[:16]


async def test_a_tenant_scans_and_redelivers_over_http_while_another_holds_all_scans(node_server):
    http, bolt, group = node_server.http, node_server.headers("bolt"), "/v1/topics/bolt/t/groups/bolt/g"
    await publish(node_server, "bolt")
    (message,) = (await http.ok(f"POST {group}/receive?wait_ms=30000", headers=bolt))["messages"]
    await http.send("POST /v1/ack", json={"receipts": [message["receipt"]]}, headers=bolt)
    with node_server.core.pools.by_name["group_scans"].hold("acme/app", 2):
        scanned = await http.ok(f"GET {group}/queues/0/messages", headers=bolt)
    wanted = {"topic_id": scanned["topic_id"], "offsets": [0, 1 << 40]}
    assert await http.ok(f"POST {group}/queues/0/redeliver", json=wanted, headers=bolt) == {"count": 1}
