"""Webhooks on real processes, while the leader of shard 0 and the sending server are killed."""

import asyncio
from contextlib import suppress
from functools import partial
from itertools import groupby

import grpc
import pytest
from aiohttp import web

from tallymq import AsyncTally
from tallymq.proto import broker_pb2, broker_pb2_grpc
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.operating import Operated
from tests.support.waiting import until, wait_for

pytestmark = [pytest.mark.long, pytest.mark.soak]
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20}
KEYS, EACH = "abcd", 20


def try_prepare(node):
    message = {"topic": "orders", "key": "checked", "body": b"0"}
    request = broker_pb2.PrepareTransactionRequest(producer_group="shop", messages=[message], request_id="once")
    with node.channel() as channel, suppress(grpc.RpcError):
        return broker_pb2_grpc.BrokerStub(channel).Prepare(request, timeout=60)


@pytest.mark.parametrize("gateway_count", [2, 0])
async def test_killed_servers_lose_no_message_order_or_check(tmp_path, receiver, gateway_count):
    killed, handled = asyncio.Event(), []

    async def answer(request):
        if request.event["type"] == "tallymq.transaction.check":
            return web.json_response({"decision": "commit" if killed.is_set() else "unknown"})
        if request.data == EACH // 2 and not killed.is_set():
            await asyncio.Future()
        handled.append(request)
        return 200

    def kill():
        sender = wait_for("the sender", lambda: ask("show", "orders.webhook")["server"])
        # Only one of three nodes may die.
        names = {sender, cluster.wait_leaders()[0]} if gateways else {sender}
        for server in (*cluster.nodes, *gateways):
            if server.name in names:
                server.kill()

    receiver.answer, allowed = answer, {"webhook_targets": receiver.address}
    with Cluster.create(tmp_path, 3, SMALL | ({} if gateway_count else allowed)) as cluster:
        cluster.start()
        cluster.create_topic("orders", order="key")
        with running_gateways(cluster, gateway_count, allowed) as gateways:
            ask = partial(Operated(tmp_path, cluster).ask, "--timeout", "60s", "webhook")
            async with AsyncTally(cluster.url, timeout_s=60) as tally:
                for number in range(EACH):
                    await asyncio.gather(*(tally.publish("orders", b"%d" % number, key=key) for key in KEYS))
            create = partial(asyncio.to_thread, ask, "create")
            await create("--checks", "shop", receiver.url)
            secret = (await create("orders", receiver.url, "--request-timeout", "2s"))["secret"]
            await asyncio.to_thread(wait_for, "the prepare", partial(try_prepare, cluster.nodes[0]))
            await until(lambda: EACH // 2 in receiver.data)
            await asyncio.to_thread(kill)
            killed.set()
            await until(lambda: len({each.id for each in handled}) == len(KEYS) * EACH + 1, timeout_s=180)
    assert handled[-1].is_signed_by(secret)
    # A request that timed out may be handled late, so the fencing token gives the order.
    handled.sort(key=lambda each: int(each.event["tallymqfencingtoken"]))
    for key in KEYS:
        numbers = [each.data for each in handled if each.event["tallymqkey"] == key]
        assert [number for number, _ in groupby(numbers)] == list(range(EACH))
