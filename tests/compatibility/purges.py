"""Records a node and its backup after purges and an erasure, which leave sparse copies and a gap in the log."""

from pathlib import Path

from tests.compatibility import archives
from tests.compatibility.cli import Cli
from tests.compatibility.directories import PHASES
from tests.compatibility.http_client import Api
from tests.compatibility.releases import run_python
from tests.compatibility.wire import HOUR_MS, Wire
from tests.support.clocks import clock_at
from tests.support.mixed_topics import files_with, publish_together
from tests.support.nodes import Node
from tests.support.waiting import wait_for

SETTINGS = {"shards": 1, "log_kept_bytes": 0}
LARGE = b"x" * 900_000
"""Almost fills a segment."""
ORDERS = [b"in a sparse copy", LARGE, LARGE, b"after the gap"]
DATABASE = "1" * 32


def has_gap(node: Node) -> bool:
    numbers = sorted(int(path.name.split("-")[1], 16) for path in (node.data / "log").glob("*.segment"))
    return numbers[-1] - numbers[0] >= len(numbers)


def api_of(node: Node) -> Api:
    return Api(f"{node.host}:{node.metrics_port}")


def _create_topic(wire: Wire, name: str) -> None:
    wire.call("CreateTopic", name=name, queue_count=1, settings={"retention_ms": archives.CENTURY_MS})


def _thin_out_log(node: Node, wire: Wire) -> None:
    cli = Cli(node.client_address)
    first, *large, last = ORDERS
    for topic in ("orders", "junk"):
        _create_topic(wire, topic)
    publish_together(node, junk=b"<erased>" * 1_000, orders=first)
    cli.run("topic purge junk --yes")
    cli.run("cluster erase --yes")
    assert not files_with(node, b"<erased>")
    # Compaction leaves the full segments, so the dead ones behind them become a gap.
    for body in large:
        publish_together(node, orders=body)
    for _ in range(6):
        publish_together(node, junk=LARGE)
    publish_together(node, orders=last)
    cli.run("topic purge junk --yes")
    wait_for("a gap in the log", lambda: has_gap(node))


def _purge_and_refill(node: Node, wire: Wire, name: str) -> None:
    """Leave a visible, a delayed and a half message after a purge, for a group that has never had a consumer."""

    def publish(body: str) -> None:
        wire.publish(name, 0, body)
        wire.publish(name, 0, f"{body} later", delivery_times_ms=[wire.now_ms() + 24 * HOUR_MS])

    cli = Cli(node.client_address)
    _create_topic(wire, name)
    cli.run(f"group create {name} --topic {name}")
    cli.run(f"group create {name}-early --topic {name}-future")
    publish("purged")
    cli.run(f"topic purge {name} --yes")
    cli.run(f"topic purge {name} --delayed --yes")
    publish("kept")
    api_of(node).call(f"POST topics/{name}/transactions?producer_group={name}&database={DATABASE}", "half")


def derive(node: Node) -> list[str]:
    """Publish as a handler that leaves the first order unfinished. Return what lets an inbox skip a repetition."""
    api = api_of(node)
    (order,) = api.call("POST topics/orders/groups/billing/receive?wait_ms=60000&max_messages=1")["messages"]
    api.call(f"POST topics/junk/messages?derived_from={order['cause']}:1", "derived")
    api.call("POST release", {"receipts": [order["receipt"]]})
    (derived,) = api.take("junk", "billing", 1)
    return [derived["outbox_id"], derived["derived_hash"]]


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    environment = code | clock_at(archives.RECORDED_AT)
    # Only a flush releases segments.
    flushing = environment | {"TALLYMQ_FLUSH_INTERVAL_MS": "200"}
    with archives.cluster_to_record(scratch, flushing, 1, **SETTINGS) as cluster:
        (node,) = cluster.nodes
        cluster.start()
        with Wire(cluster) as wire:
            _thin_out_log(node, wire)
        notes = {"derived": derive(node)}
        node.environment = environment
        for phase in PHASES:
            assert node.stop() == 0
            cluster.start()
            with Wire(cluster) as wire:
                _purge_and_refill(node, wire, phase)
        operator = environment | {"TALLYMQ_SERVER": node.client_address}
        run_python(operator, "-m", "tallymq.cli", "backup", "create", scratch / "backup")
    archives.pack(cluster, SETTINGS, notes, output / "purges.tar.xz", scratch / "backup")
