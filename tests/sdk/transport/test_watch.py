"""A client relies on pushed routes, and polls only if a change might not reach it."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tallymq import AsyncTally
from tallymq._transport import leaders, watch
from tallymq.exceptions import Refused
from tallymq.proto import messaging_pb2 as pb
from tests.support.sdk.fake_nodes import NEVER_S, Member, serving
from tests.support.waiting import DEADLINE_S, until


class Pushing(Member):
    """A fake node that pushes the routes that a test puts into `pushes`."""

    heartbeat_ms = 3_600_000
    epoch = 0
    ordered_by_key = False

    def __init__(self, addresses):
        super().__init__(addresses)
        self.pushes = asyncio.Queue()
        self.watches = 0

    async def Route(self, request, context):
        reply = await super().Route(request, context)
        reply.heartbeat_ms = self.heartbeat_ms
        reply.epoch = self.epoch
        reply.topics[0].ordered_by_key = self.ordered_by_key
        return reply

    async def WatchRoutes(self, request, context):
        self.watches += 1
        while True:
            yield await self.pushes.get()

    def elect(self):
        self.leader = "new"
        self.term = 2
        self.serves.set()


@pytest.fixture
async def nodes(monkeypatch):
    """The leader, which answers no request, and its successor."""
    for name in ("TICK_S", "STUCK_S", "STUCK_ASK_S"):
        monkeypatch.setattr(leaders, name, 0.01)
    monkeypatch.setattr("tallymq._produce.dispatch.STUCK_S", 0.01)
    monkeypatch.setattr(watch, "PATIENCE_S", NEVER_S)
    addresses = {}
    members = {"old": Pushing(addresses), "new": Pushing(addresses)}
    async with AsyncExitStack() as stack:
        for name, member in members.items():
            addresses[name] = await stack.enter_async_context(serving(member))
        yield members.values()


async def stalled_publish(tally):
    publishing = asyncio.ensure_future(tally.publish("t", b""))
    routes = (await tally._opened()).cluster.routes
    await until(lambda: routes.slow)
    return asyncio.wait_for(publishing, DEADLINE_S)


async def test_a_stalled_request_follows_a_push_without_polling(nodes, monkeypatch):
    old, new = nodes
    async with AsyncTally(f"tally://{new.addresses['new']}") as tally:
        publishing = await stalled_publish(tally)
        # If the request also counted as stalled at the node that pushes, the client would rightly doubt its stream.
        monkeypatch.setattr(leaders, "STUCK_S", NEVER_S)
        monkeypatch.setattr("tallymq._produce.dispatch.STUCK_S", NEVER_S)
        new.elect()
        new.pushes.put_nowait(await new.Route(pb.RouteRequest(), None))
        await publishing
    # The topic's lookup, and the test's own call.
    assert (old.asked, new.asked) == (0, 2)


async def test_the_node_at_which_a_request_stalls_is_not_relied_on(nodes):
    old, new = nodes
    new.elect()
    async with AsyncTally(f"tally://{old.addresses['old']}") as tally:
        await tally.publish("t", b"")
        await until(lambda: new.watches)


async def test_lasting_trouble_makes_a_client_poll_in_spite_of_its_stream(nodes, monkeypatch):
    _, new = nodes
    async with AsyncTally(f"tally://{new.addresses['new']}") as tally:
        publishing = await stalled_publish(tally)
        new.elect()
        monkeypatch.setattr(watch, "PATIENCE_S", 0.01)
        await publishing


async def test_a_silent_stream_is_replaced(nodes):
    old, new = nodes
    old.heartbeat_ms = new.heartbeat_ms = 20
    old.serves.set()
    async with AsyncTally(f"tally://{old.addresses['old']}") as tally:
        await tally.publish("t", b"")
        await until(lambda: old.watches + new.watches >= 2)


async def test_a_topic_that_was_recreated_without_key_order_needs_no_key(nodes):
    old, new = nodes
    old.ordered_by_key = new.ordered_by_key = True
    old.serves.set()
    async with AsyncTally(f"tally://{new.addresses['new']}") as tally:
        with pytest.raises(Refused, match="key"):
            await tally.publish("t", b"")
        old.ordered_by_key = new.ordered_by_key = False
        (await tally._opened()).cluster.routes._refresh.began_time -= leaders.SINGLE_FRESH_S
        await asyncio.gather(tally.publish("t", b"", request_id="a"), tally.publish("t", b"", request_id="b"))


async def test_the_lower_terms_of_a_restored_cluster_are_followed(nodes):
    old, new = nodes
    old.term = new.term = 9
    async with AsyncTally(f"tally://{new.addresses['new']}") as tally:
        publishing = await stalled_publish(tally)
        new.elect()
        new.epoch = 1
        new.pushes.put_nowait(await new.Route(pb.RouteRequest(), None))
        await publishing


async def test_requests_that_fail_together_cause_one_scan_of_the_waiting_ones(nodes):
    _, new = nodes
    async with AsyncTally(f"tally://{new.addresses['new']}") as tally:
        routes = (await tally._opened()).cluster.routes
        await routes.refresh()
        changes = []
        routes.on_change = lambda: changes.append(dict(routes.leaders))
        routes.forget_node(new.addresses["old"])
        for _ in range(3):
            routes.recover([new.addresses["old"]])
        assert changes == [{0: new.addresses["old"]}]
