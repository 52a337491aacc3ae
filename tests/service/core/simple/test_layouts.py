"""With a layout, calls that have request ids use added shards, and a retry is still stored once."""

import pytest

from tallymq._base.records import queue_of_key
from tallymq.proto import admin_pb2
from tallymq.proto import broker_pb2 as pb
from tests.service.core.simple.calls import commit, create_topic, failure, message, prepare, receive_all, send
from tests.service.fronts.http.client import http_node
from tests.support.service.running import SECONDS


async def grow(node, queue_count):
    """Add queues to the topic "clicks", and return its layout."""
    await node.admin.UpdateTopic(admin_pb2.UpdateTopicRequest(name="clicks", queue_count=queue_count), timeout=SECONDS)
    return (await node.simple.GetLayout(pb.GetLayoutRequest(topic="clicks"), timeout=SECONDS)).layout


@pytest.fixture
async def layout(node):
    """The layout of a topic that has grown from one shard to three."""
    await create_topic(node.admin, "clicks", 1)
    return await grow(node, 3)


@pytest.mark.parametrize("store", [send, prepare])
async def test_new_requests_use_all_shards_and_their_retries_are_found_after_further_growth(node, stub, layout, store):
    click = pb.Message(layout=layout)
    replies = [await store(stub, click, request_id=str(number)) for number in range(20)]
    await grow(node, 8)

    for number, first in enumerate(replies):
        retry = await store(stub, click, request_id=str(number))
        assert retry.duplicate
        assert retry.message_ids == first.message_ids
        if store is prepare:
            await commit(stub, retry)
    received = await receive_all(stub, 20, "clicks")
    assert len(received) == 20
    assert {each.queue for each in received} == {0, 1, 2}


async def test_a_key_gets_the_queue_that_other_senders_give_it(stub, layout):
    await send(stub, *[pb.Message(layout=layout, key=key) for key in "abcdefgh"], message(), request_id="a")
    for each in await receive_all(stub, 8, "clicks"):
        assert each.queue == queue_of_key(each.key.encode(), 3)


async def test_a_topic_has_no_layout_if_that_would_change_nothing(node, stub):
    assert not (await stub.GetLayout(pb.GetLayoutRequest(topic="orders"))).layout
    await create_topic(node.admin, "clicks", 1, ordered=True)
    assert not await grow(node, 2)


async def test_the_layout_of_a_deleted_topic_does_not_stop_sends_to_its_successor(node, stub, layout):
    await node.admin.DeleteTopic(admin_pb2.DeleteTopicRequest(name="clicks"), timeout=SECONDS)
    await create_topic(node.admin, "clicks", 2)
    await send(stub, pb.Message(layout=layout), request_id="a")
    assert len(await receive_all(stub, 1, "clicks")) == 1


async def test_a_server_that_does_not_know_a_layout_yet_stores_nothing(stub, layout):
    for newer in (f"{layout}0", "clicks:999:3"):
        assert await failure(send(stub, pb.Message(layout=newer), request_id="a")) == ("METADATA_BEHIND", True)


async def test_a_misused_layout_is_rejected(stub, layout):
    for messages in (
        [pb.Message(layout=layout, topic="clicks")],
        [pb.Message(layout=layout), pb.Message(topic="clicks")],
        [pb.Message(layout="clicks")],
        [pb.Message(layout=f"{layout}:x")],
    ):
        assert await failure(send(stub, *messages, request_id="a")) == ("MALFORMED_REQUEST", True)


async def test_http_takes_a_layout_as_a_parameter_and_in_json(tmp_path):
    async with http_node(tmp_path, shards="3") as http:
        await http.ok("PUT /v1/topics/clicks", json={"queue_count": 1})
        await http.ok("PATCH /v1/topics/clicks", json={"queue_count": 3})
        layout = (await http.ok("GET /v1/topics/clicks/layout"))["layout"]
        for number in range(20):
            await http.ok(f"POST /v1/topics/clicks/messages?layout={layout}&request_id={number}", data=b"x")
            retry = {"request_id": str(number), "messages": [{"topic": "clicks", "layout": layout, "body": "x"}]}
            assert (await http.ok("POST /v1/messages", json=retry))["duplicate"]
        read = await http.ok("POST /v1/topics/clicks/read", json={"start_at_earliest": True, "max_messages": 100})
        assert {each["queue"] for each in read["messages"]} == {0, 1, 2}
