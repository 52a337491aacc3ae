"""Once an attempt of a call may have arrived, the call's error is not definite."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest

from tallymq import AsyncTally
from tallymq._produce import answers
from tallymq._transport.access import ClusterAccess, LeaderOf
from tallymq._transport.dial import split_address
from tallymq.exceptions import (
    HandleExpired,
    OutcomeUnknown,
    TopicExists,
    Unavailable,
    UnknownGroup,
    error_of_refusal,
)
from tallymq.proto import messaging_pb2
from tests.support.nginx import grpc_proxy
from tests.support.service.running import SECONDS, Running, running
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import until


@pytest.fixture
async def node(tmp_path) -> AsyncIterator[Running]:
    async with running(tmp_path / "node", instant=True) as made:
        yield made


def exists(node: Running, topic: str) -> bool:
    return node.node.parts.cluster.find_topic(topic) is not None


@asynccontextmanager
async def losing_replies(node: Running, nginx_folder=None) -> AsyncIterator[tuple[AsyncTally, TcpProxy, Callable]]:
    """Yield a connected client that gets no more replies, its link, and a function that takes the link down."""
    with ExitStack() as link_stack, ExitStack() as stack:
        link = link_stack.enter_context(TcpProxy(str(node.node.address)))
        address = link.address
        if nginx_folder is not None:
            address = stack.enter_context(grpc_proxy(nginx_folder, link.address))
        async with AsyncTally(f"tally://{address}", timeout_s=SECONDS) as tally:
            await tally.admin.list_topics()
            link.mute()
            yield tally, link, link_stack.close


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("via_nginx", [False, pytest.param(True, marks=pytest.mark.needs_nginx)])
async def test_a_call_whose_retries_reach_no_node_has_an_unknown_outcome(node, tmp_path, via_nginx):
    await node.create_topic("orders", 1)
    async with losing_replies(node, tmp_path if via_nginx else None) as (tally, _, cut):
        deleting = asyncio.ensure_future(tally.admin.delete_topic("orders", timeout_s=1.5))
        await until(lambda: not exists(node, "orders") or deleting.done())
        cut()
        with pytest.raises(OutcomeUnknown):
            await deleting


async def test_a_program_may_repeat_only_the_administration_that_would_not_act_again(node):
    async with losing_replies(node) as (tally, _, _):
        errors = await asyncio.gather(
            tally.admin.delete_group("billing", timeout_s=1),
            tally.admin.reset_group("billing", "orders", to="latest", timeout_s=1),
            tally.admin.delete_dead_letters("billing", "orders", timeout_s=1),
            return_exceptions=True,
        )
    assert [(each.definite, each.retryable) for each in errors] == [(False, True), (False, False), (False, False)]


async def test_a_rejected_retry_keeps_its_class_and_is_not_definite(node):
    async with losing_replies(node) as (tally, link, cut):
        creating = asyncio.ensure_future(tally.admin.create_topic("orders", queues=1))
        await until(lambda: exists(node, "orders"))
        cut()
        async with AsyncTally(f"tally://{node.node.address}") as other:
            await other.admin.delete_topic("orders")
            await other.admin.create_topic("orders", queues=2)
        with TcpProxy(str(node.node.address), port=split_address(link.address)[1]):
            with pytest.raises(TopicExists, match="earlier attempt") as retried:
                await creating
            with pytest.raises(TopicExists) as first:
                await tally.admin.create_topic("orders", queues=1)
    assert (retried.value.definite, first.value.definite) == (False, True)


@pytest.mark.parametrize(("first", "is_definite"), [(Unavailable, True), (OutcomeUnknown, False)])
async def test_an_acknowledgement_is_definitely_rejected_only_if_no_attempt_may_have_arrived(first, is_definite):
    errors = [UnknownGroup("last"), Unavailable("second"), first("first")]

    async def unary(*_):
        raise errors.pop()

    access = ClusterAccess(AsyncTally().settings)
    access.routes.leaders[0] = "node"
    access.routes.refresh_soon = lambda _: access.routes.leaders.update({0: "node"})
    access.channels = SimpleNamespace(of=lambda _: SimpleNamespace(unary=unary))
    at = LeaderOf(0, "t", lambda _: None)
    with pytest.raises(UnknownGroup) as failed:
        await access.call("Acknowledge", messaging_pb2.AcknowledgeRequest(), messaging_pb2.LeaseReply, SECONDS, at=at)
    assert failed.value.definite == is_definite


@pytest.mark.parametrize("maybe_stored", [False, True])
async def test_a_repeated_decision_is_not_definitely_rejected(maybe_stored):
    item = SimpleNamespace(future=asyncio.get_running_loop().create_future())
    reply = messaging_pb2.ProduceReply()
    reply.decide.results.add().refusal.CopyFrom(messaging_pb2.Refusal(name="HANDLE_EXPIRED", definite=True))
    answers.settle(SimpleNamespace(kind="decide", batches=[[item]], maybe_stored=maybe_stored), reply)
    with pytest.raises(HandleExpired) as failed:
        await item.future
    assert failed.value.definite != maybe_stored


def test_a_server_can_say_that_a_rejection_is_not_definite():
    assert not error_of_refusal(messaging_pb2.Refusal(name="UNKNOWN_TOPIC", definite=False)).definite
