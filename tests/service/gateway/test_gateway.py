"""A gateway in front of one node: waiting, health, routes, check sessions and draining."""

import asyncio

import aiohttp
import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from tallymq.proto import admin_pb2
from tallymq.proto import messaging_pb2 as pb
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.server import gateway as gateway_module
from tests.service.fronts.http.client import Http
from tests.service.gateway.linked import linked, unstarted
from tests.support.ports import free_port
from tests.support.service.running import SECONDS, batch, bodies, error_info, running
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until


@pytest.fixture
async def through(instant):
    async with linked(instant.node.address) as gateway:
        yield gateway


def fetch(through, **fields):
    request = pb.FetchRequest(consumer_group="readers", topic="transfers", consumer=1, wait_ms=30_000, **fields)
    return through.messaging.Fetch(request, timeout=SECONDS)


async def open_session(through, instance=5):
    call = through.messaging.Session(timeout=SECONDS)
    await call.write(pb.SessionRequest(hello=pb.SessionHello(producer_group="bank", instance=instance)))
    assert (await call.read()).welcome.node == "gateway-1"
    return call


async def error_name(call):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return error_info(caught.value).reason


@pytest.mark.long
async def test_it_waits_for_its_cluster_and_is_healthy_only_while_it_reaches_it(tmp_path, monkeypatch):
    monkeypatch.setattr(gateway_module, "QUIET_S", 0.1)
    address, reasons = f"127.0.0.1:{free_port()}", []
    gateway = unstarted(address)
    starting = asyncio.ensure_future(gateway.start(reasons.append))
    await until(lambda: f"{address}: nothing listens there" in reasons)
    assert (gateway._report()[0], gateway._report()[1]["state"]) == (False, "starting")
    async with running(tmp_path / "first", instant=True, listen=address, cluster="bank"):
        await asyncio.wait_for(starting, SECONDS)
        assert (gateway._report()[0], gateway.core.cluster_name) == (True, "bank")
        channel = grpc.aio.insecure_channel(gateway.address)
        watch = health_pb2_grpc.HealthStub(channel).Watch(health_pb2.HealthCheckRequest(), timeout=SECONDS)
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.SERVING
    assert (await watch.read()).status == health_pb2.HealthCheckResponse.NOT_SERVING
    assert (gateway._report()[0], gateway._report()[1]["state"]) == (False, "disconnected")
    async with running(tmp_path / "other", instant=True, listen=address, cluster="shop"):
        await until(lambda: "the node is in 'shop'" in str(gateway._report()))
    async with running(tmp_path / "again", instant=True, listen=address, cluster="bank"):
        assert (await watch.read()).status == health_pb2.HealthCheckResponse.SERVING
    await channel.close()
    await gateway.stop(grace_s=0)


async def test_a_node_behind_a_port_mapping_is_reached_through_it(tmp_path):
    async with running(tmp_path, instant=True, advertise=f"127.0.0.1:{free_port()}") as node:
        with TcpProxy(str(node.node.address)) as proxy:
            async with linked(proxy.address) as through:
                reply = await through.admin.GetNode(admin_pb2.GetNodeRequest(), timeout=SECONDS)
    assert [(each.gateway, each.client_address) for each in reply.report.gateways] == [
        ("gateway-1", through.gateway.address)
    ]


async def test_a_topic_that_is_created_again_elsewhere_leaves_the_cache(instant, through):
    forwarding = through.gateway.core.forwarding
    await instant.create_topic(queue_count=2)
    await forwarding.topic(Principal(), "transfers")
    assert len(forwarding.directory.topic("transfers").queue_shards) == 2
    await instant.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="transfers"), timeout=SECONDS)
    await until(lambda: forwarding.directory.topic("transfers") is None)
    await until(lambda: instant.node.parts.cluster.find_topic("transfers") is None)
    await instant.create_topic(queue_count=3)
    assert len((await forwarding.topic(Principal(), "transfers")).queue_shards) == 3


@pytest.mark.long
async def test_megabytes_of_records_pass_in_both_directions(instant, through):
    await instant.create_topic()
    records = bodies(*["x" * 1_000_000] * 4)
    await through.messaging.Publish(pb.PublishRequest(batches=[batch("transfers", records, 0, 4)]), timeout=SECONDS)
    (delivery,) = (await fetch(through, record_bytes_max=1 << 21, records_max=2)).deliveries
    assert list(delivery.records.records) == records[:2]


async def test_a_check_reaches_the_client_and_its_answer_decides_each_message(instant, through):
    await instant.create_topic()
    session = await open_session(through)
    request = pb.PrepareRequest(
        identity=pb.FrameIdentity(instance=5, sequence=1),
        producer_group="bank",
        batches=[batch("transfers", bodies(*map(str, range(80))), 0, 4)],
        check_after_ms=1_000,
    )
    await through.messaging.Prepare(request, timeout=SECONDS)
    check = (await session.read()).check
    last, others = (1 << 79).to_bytes(10, "little"), ((1 << 79) - 1).to_bytes(10, "little")
    answer = pb.CheckAnswer(check=check.check, commit_bits=last, roll_back_bits=others)
    await session.write(pb.SessionRequest(answer=answer))
    assert [record.body for each in (await fetch(through)).deliveries for record in each.records.records] == [b"79"]
    await session.write(pb.SessionRequest(answer=pb.CheckAnswer(check=99)))
    assert await error_name(session.read()) == "UNKNOWN_CHECK"
    await until(lambda: not instant.node.parts.data.checks.sessions)


@pytest.mark.long
async def test_the_http_api_serves_a_transaction_and_a_polled_check_keeps_its_backoff(instant):
    await instant.create_topic("orders")
    async with linked(instant.node.address, listen_http="127.0.0.1:0") as through, aiohttp.ClientSession() as session:
        http = Http(session, through.gateway.api_url, instant)
        await http.ok("POST /v1/topics/orders/transactions?producer_group=bank&check_after_ms=1000", data="hi")
        (check,) = (await http.ok("POST /v1/producer-groups/bank/checks?wait_ms=30000"))["checks"]
        assert (await http.ok("POST /v1/producer-groups/bank/checks"))["checks"] == []
        await http.ok(f"POST /v1/transactions/{check['transaction_id']}/commit")
        assert len(await http.receive("wait_ms=30000")) == 1


async def test_sessions_and_the_listing_end_with_the_link(instant, through):
    session, parts = await open_session(through), instant.node.parts
    await until(lambda: len(parts.data.checks.sessions) == 1)
    await through.gateway._links.stop()
    assert await error_name(session.read()) == "NOT_LEADER"
    await until(lambda: not parts.data.checks.sessions and not parts.gateways.statuses())
    assert parts.data.draining.in_flight == 0


async def test_the_sessions_of_a_gateway_are_limited_by_the_node(tmp_path):
    async with running(tmp_path, instant=True, sessions_max="1") as node, linked(node.node.address) as through:
        first = await open_session(through)
        await until(lambda: len(node.node.parts.data.checks.sessions) == 1)
        assert await error_name((await open_session(through, 6)).read()) == "TOO_MANY_STREAMS"
        assert not first.done()


async def test_draining_ends_long_polls_and_sessions_on_both_sides(instant, through):
    await instant.create_topic()
    session, poll = await open_session(through), fetch(through)
    await until(lambda: through.gateway.core.draining.in_flight == 2 and instant.node.parts.data.checks.sessions)
    await through.gateway.stop(SECONDS)
    assert not (await poll).deliveries
    assert await error_name(session.read()) == "SHUTTING_DOWN"
    await until(lambda: instant.node.parts.data.draining.in_flight == 0)
