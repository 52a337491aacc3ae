"""Records a node whose time has jumped ahead by 16 days, and has then stepped back by 8."""

from datetime import timedelta
from pathlib import Path

from tests.compatibility import archives
from tests.compatibility.directories import PHASES
from tests.compatibility.wire import HOUR_MS, Wire
from tests.support.clocks import clock_at
from tests.support.waiting import wait_for

SETTINGS = {"shards": 1, "retention_interval_ms": 100}
TOPIC = "daily"
# How far the clock is ahead at each start, by the body of the message that is then published.
CLOCKS_AHEAD = {"before": timedelta(0), "after the jump": timedelta(days=16), "after the step back": timedelta(days=8)}


def wait_for_time(wire: Wire, ahead: timedelta) -> None:
    wanted_ms = (archives.RECORDED_AT + ahead).timestamp() * 1000
    wait_for(f"a time that is {ahead} ahead", lambda: abs(wire.now_ms() - wanted_ms) < HOUR_MS)


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    for phase in PHASES:
        with archives.cluster_to_record(scratch / phase, code, 1, **SETTINGS) as cluster:
            (node,) = cluster.nodes
            for body, ahead in CLOCKS_AHEAD.items():
                node.environment = code | clock_at(archives.RECORDED_AT + ahead)
                cluster.start()
                with Wire(cluster) as wire:
                    wait_for_time(wire, ahead)
                    wire.call("CreateTopic", name=TOPIC, queue_count=1, settings={"retention_ms": 24 * HOUR_MS})
                    wire.publish(TOPIC, 0, body)
                if phase == "flushed":
                    assert node.stop() == 0
                else:
                    node.kill()
        archives.pack(cluster, SETTINGS, {}, output / f"{phase}.time-steps.tar.xz")
