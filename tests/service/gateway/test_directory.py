"""What a gateway believes about leaders when the nodes disagree."""

import pytest

from tallymq.proto.broker_logic.model import Route, ShardLeader
from tallymq.service.gateway.directory import GatewayDirectory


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
