"""`publish(request_id=...)` stores a message once, whichever client or API repeats it."""

import secrets
from datetime import timedelta

import pytest

from tallymq import AsyncTally, ConfigurationError, Tally, exceptions
from tallymq.memory import Broker
from tallymq.proto import broker_pb2, broker_pb2_grpc


@pytest.mark.parametrize("where", ["memory", "node"])
async def test_a_restarted_producer_stores_nothing_twice(request, where):
    topic = f"t-{secrets.token_hex(6)}"
    with Broker() as broker:
        url = broker.url if where == "memory" else request.getfixturevalue("cluster").url
        runs = []
        for _ in range(2):
            async with AsyncTally(url) as tally:
                await tally.admin.create_topic(topic)
                runs.append([await tally.publish(topic, {"n": n}, request_id=f"{topic}-{n}") for n in range(8)])
        assert [(each.id, each.queue, each.offset) for each in runs[1]] == [(e.id, e.queue, e.offset) for e in runs[0]]
        assert [{each.duplicate for each in run} for run in runs] == [{False}, {True}]
        async with AsyncTally(url) as tally:
            with pytest.raises(exceptions.RequestIdReused):
                await tally.publish(topic, "other", request_id=f"{topic}-0")
            assert (await tally.admin.describe_topic(topic)).messages == 8


@pytest.mark.parametrize("key", ["", "k"])
def test_the_client_the_simple_api_and_the_command_line_share_request_ids(cluster, topic, key, bare_cli):
    body = "x" * 2_000
    with Tally(cluster.url, compression="zstd") as tally:
        first = tally.publish(topic, body, key=key, headers={"b": "2", "a": "1"}, request_id=topic)
        tally.admin.update_topic(topic, queues=7)
    with cluster.nodes[0].channel() as channel:
        message = broker_pb2.Message(topic=topic, key=key, body=body.encode(), headers={"a": "1", "b": "2"})
        sent = broker_pb2_grpc.BrokerStub(channel).Send(broker_pb2.SendRequest(messages=[message], request_id=topic))
    assert (list(sent.message_ids), sent.duplicate) == ([first.id], True)
    options = ("--key", key, "--header", "a=1", "--header", "b=2", "--request-id", topic)
    shown = bare_cli("--server", cluster.addresses, "-o", "json", "message", "publish", topic, body, *options).data
    assert (shown["message_id"], shown["duplicate"]) == (first.id, True)


def test_the_topic_sets_the_window(memory_broker):
    with Tally(memory_broker.url) as tally:
        assert tally.admin.create_topic("long", dedup_window="2d").dedup_window == timedelta(days=2)
        assert tally.admin.create_topic("short").dedup_window == timedelta(hours=1)
        tally.admin.update_topic("short", dedup_window="5m")
        repeats = []
        for hours in (0, 0.5, 46, 2):
            memory_broker.advance(hours * 3_600)
            repeats.append([tally.publish(name, "x", request_id=name).duplicate for name in ("long", "short")])
        assert repeats == [[False, False], [True, False], [True, False], [False, False]]
        with pytest.raises(exceptions.OutOfRange):
            tally.admin.update_topic("short", dedup_window="8d")


def test_a_lost_reply_is_not_reported_as_a_duplicate(memory_broker):
    with Tally(memory_broker.url) as tally:
        memory_broker.lose_reply("publish")
        assert not tally.publish("t", "x", request_id="r").duplicate
        assert tally.admin.describe_topic("t").messages == 1


@pytest.mark.parametrize("request_id", ["", "a\n", "é" * 128, "\ud800"])
def test_an_invalid_request_id_is_rejected(memory_broker, request_id):
    with Tally(memory_broker.url) as tally, pytest.raises(ConfigurationError, match="request_id"):
        tally.publish("t", "x", request_id=request_id)
