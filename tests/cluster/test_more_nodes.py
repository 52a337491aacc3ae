"""Operate a cluster of seven nodes, more than a shard can have as voters."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tallymq.proto import admin_pb2
from tests.support.operating import END_S, Operated, operating
from tests.support.waiting import wait_for

pytestmark = pytest.mark.soak

NAMES = tuple(f"node-{number}" for number in range(1, 8))


@pytest.fixture
def operated(tmp_path: Path) -> Iterator[Operated]:
    with operating(tmp_path, nodes=7, copies=3, shards=8) as cluster:
        yield cluster


def metadata(operated: Operated) -> tuple[set[str], set[str]]:
    """Return the metadata shard's voters and learners according to its leader."""
    report = operated.led().get(0, admin_pb2.ShardReport())
    return set(report.voters), set(report.learners)


def test_all_seven_serve_one_is_added_and_one_that_voted_is_replaced(operated: Operated) -> None:
    wait_for("five to vote", lambda: metadata(operated) == (set(NAMES[:5]), set(NAMES[5:])), END_S)
    operated.use("node-7", "node-7")
    assert operated.ask("cluster", "health")["healthy"]

    operation, joining = operated.begin("add", "node-8")
    eighth = operated.machine("node-8", joining)
    eighth.start()
    operated.cluster.nodes.append(eighth)
    operated.wait(operation)
    assert metadata(operated) == (set(NAMES[:5]), {"node-6", "node-7", "node-8"})
    operated.use("node-8", "node-8")

    operated.cluster.node("node-2").kill()
    operation, joining = operated.begin("replace", "node-2", "node-9")
    ninth = operated.machine("node-9", joining)
    ninth.start()
    operated.cluster.nodes[1] = ninth
    operated.wait(operation)
    wanted = {"node-1", "node-3", "node-4", "node-5", "node-6"}, {"node-7", "node-8", "node-9"}
    wait_for("another to vote in its place", lambda: metadata(operated) == wanted, END_S)
    operated.use("node-9", "node-9")
    wait_for("all to be well", lambda: operated.ask("cluster", "health")["healthy"], END_S)
