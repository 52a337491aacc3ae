"""What a gateway believes about leaders when the nodes disagree or fall silent."""

import asyncio
from types import SimpleNamespace

import pytest

from tallymq.proto.broker_logic.model import Route, ShardLeader
from tallymq.service.core.errors import Error, Refused
from tallymq.service.gateway.directory import GatewayDirectory
from tests.support.waiting import until


def route(leaders):
    return Route("tests", [], [ShardLeader(shard, leader, 1) for shard, leader in enumerate(leaders)], [], 0)


@pytest.mark.parametrize(
    ("sender", "said", "believed"),
    [
        pytest.param("", ["", "", ""], ["a", "b", "c"], id="a client's route from a node that is cut off"),
        pytest.param("a", ["", "", ""], ["", "b", "c"], id="a leader that is cut off steps down"),
        pytest.param("c", ["", "c", "c"], ["a", "c", "c"], id="a new leader of another shard"),
        pytest.param("a", ["a", "", "a"], ["a", "", "a"], id="a node in the majority"),
    ],
)
def test_a_node_without_a_metadata_leader_does_not_hide_the_other_leaders(sender, said, believed):
    directory = GatewayDirectory(None, print)
    directory.learn(route("abc"))
    directory.learn(route(said), sender)
    assert list(directory.leaders.values()) == believed


@pytest.mark.parametrize("silent", "abc")
async def test_a_node_that_fails_a_poll_does_not_get_the_next(silent):
    """Two unanswered polls in a row take longer than a route stays fresh, and the gateway would fail /health."""
    asked = []

    async def call(node, *_):
        asked.append(node)
        raise Refused(Error.TIMED_OUT)

    directory = GatewayDirectory(SimpleNamespace(peers=lambda: list("abc"), call=call), print)
    directory.learn(route(silent))
    polling = asyncio.ensure_future(directory.run())
    await until(lambda: len(asked) >= 4)
    polling.cancel()
    assert asked[0] == silent != asked[1]
    assert set(asked) == set("abc")
