"""Operate five nodes with three replicas per shard. Every node answers for all shards."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tallymq import Tally
from tests.support.operating import END_S, TOPIC, Operated, operating
from tests.support.waiting import wait_for

pytestmark = pytest.mark.soak

COPIES, SHARDS = 3, 6
NAMES = ("node-1", "node-2", "node-3", "node-4", "node-5")


@pytest.fixture
def operated(tmp_path: Path) -> Iterator[Operated]:
    with operating(tmp_path, nodes=5, copies=COPIES, shards=SHARDS) as cluster:
        yield cluster


def voters(operated: Operated) -> dict[int, set[str]]:
    """Return the voters of each shard that has no learners, according to its leader."""
    return {number: set(shard.voters) for number, shard in operated.led().items() if not shard.learners}


def wait_spread(operated: Operated, *names: str) -> None:
    """Wait until every shard has its desired placement on these nodes."""
    assert operated.ask("shard", "moves", "--wait")["steps"] == []

    def is_spread() -> bool:
        found = voters(operated)
        sizes = [len(found.get(shard, ())) for shard in range(SHARDS)]
        return sizes == [len(names)] + [COPIES] * (SHARDS - 1) and set().union(*found.values()) == set(names)

    wait_for(f"the shards to be spread over {names}", is_spread, END_S)


def test_any_node_answers_for_shards_that_it_does_not_replicate(operated: Operated) -> None:
    wait_spread(operated, *NAMES)
    with Tally(operated.cluster.url, group="tellers", timeout_s=END_S) as tally:
        halves = [tally.prepare(TOPIC, f"{number}", key=str(number)) for number in range(8)]
        for number in range(8):
            tally.publish(TOPIC, f"{number}", key=str(number))
        for leader in NAMES:
            operated.ask("shard", "transfer", "0", leader, "--yes")
            shown = operated.ask("topic", "show", TOPIC)
            assert sum(queue["next_offset"] for queue in shown["queues"]) == 8
            assert sum(queue["in_doubt"] for queue in shown["queues"]) == 8
            listed = operated.ask("transaction", "list", "--in-doubt")
            assert len(listed) == 8
            for transaction in listed:
                assert operated.ask("transaction", "show", transaction["transaction_id"])["state"] == "in_doubt"
            health = operated.ask("cluster", "health")
            assert (health["healthy"], health["spare_nodes"], health["in_doubt"]) == (True, 1, 8)
            refused = operated.tallymq("topic", "delete", TOPIC, "--yes")
            assert "TOPIC_IN_DOUBT" in refused.stdout + refused.stderr
            operated.ask("topic", "create", f"made-by-{leader}", "--queues", "5")
            operated.ask("topic", "delete", f"made-by-{leader}", "--yes")
        for half in halves:
            half.rollback()


def test_nodes_are_replaced_by_others_and_by_themselves_and_removed(operated: Operated) -> None:
    wait_spread(operated, *NAMES)
    operated.use("before")
    dead = operated.cluster.node("node-3")
    dead.kill()
    operated.use("without node-3")
    operation, joining = operated.begin("replace", "node-3", "node-6")
    other = operated.machine("node-6", joining)
    other.start()
    operated.cluster.nodes[2] = other
    operated.wait(operation)
    wait_spread(operated, "node-1", "node-2", "node-4", "node-5", "node-6")
    operated.use("with node-6")

    lost = operated.cluster.node("node-2")
    lost.kill()
    assert lost.data is not None
    shutil.rmtree(lost.data)
    operation, joining = operated.begin("replace", "node-2", "node-2")
    again = operated.machine("node-2", joining, "node-2-again")
    again.start()
    operated.cluster.nodes[1] = again
    operated.wait(operation)
    wait_spread(operated, "node-1", "node-2", "node-4", "node-5", "node-6")
    operated.use("with node-2 again")

    operated.remove("node-1")
    wait_spread(operated, "node-2", "node-4", "node-5", "node-6")
    operated.use("without node-1")
