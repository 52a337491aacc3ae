"""Wrong wall clocks, and the checks that nothing rests on them."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from tallymq.raftlog.apply.timestamps import STEP_MS_MIN
from tallymq.txn.model import commands as c
from tallymq.txn.model import keys
from tallymq.txn.model.draft import reading
from tallymq.txn.model.state import FrameState
from tallymq.txn.model.types import TIME_STEPS_VERSION, Delete, Effect, Put, View
from tallymq.txn.queries.cross_shard import recorded_version
from tests.simulator.shape import Fault
from tests.simulator.watch import Violation

if TYPE_CHECKING:
    from tests.simulator.swarm.world import Swarm

WRONG_MS = (8 * 86_400_000, 86_400_000, 3_600_000, -600_000)
SLACK_MS = 2 * STEP_MS_MIN


def _records_jumps(world: Swarm) -> bool:
    return all(recorded_version(log.model.view) >= TIME_STEPS_VERSION for log in world.logs)


def suspend(world: Swarm, duration_ms: int) -> None:
    """Suspend all machines. Their monotonic clocks omit the time, so every leader stays."""
    if _records_jumps(world):
        for node in world.nodes.values():
            node.wall_ahead_ms += duration_ms


def set_wrong(world: Swarm, fault: Fault, count: int) -> None:
    """Set some clocks wrong for a while. Meanwhile all nodes restart, or one shard changes its leader."""
    # A new epoch needs clocks that are right, and that no fencing token is ahead of.
    if count > 1 and (not _records_jumps(world) or {"restore", "recover"} & {*world.shape.faults}):
        return
    for name in fault.nodes[:count]:
        world.nodes[name].wall_wrong_ms = WRONG_MS[fault.seed % len(WRONG_MS)]
        world.after(fault.for_us, setattr, world.nodes[name], "wall_wrong_ms", 0)
    if fault.size % 2:
        world.restart_all(0)
    else:
        world.logs[fault.size % len(world.logs)].depose(0)


def shards_off(world: Swarm) -> Iterator[str]:
    """Yield each shard whose time is not the true time."""
    for log in world.logs:
        off_ms = log.leader.node.handles[log.number].clock_ms - world.now_ms if log.leader else 0
        if abs(off_ms) > SLACK_MS:
            yield f"clocks: the time of shard {log.number} stays {off_ms} ms off"


class Lifetimes:
    """Checks by the true time that a shard forgets no frame, and so no request id, before its time."""

    def __init__(self) -> None:
        self._kept_until_ms: dict[bytes, int] = {}

    def check(self, view: View, entry: c.Entry, effects: Sequence[Effect], now_ms: int) -> None:
        """Note the effects of an entry, which `view` shows already. `now_ms` is the true time."""
        for effect in effects:
            if isinstance(effect, Put) and effect.key[:1] == keys.FRAMES:
                left_ms = reading(view).get(effect.key, FrameState).deadline_ms - entry.stamped_ms
                self._kept_until_ms.setdefault(effect.key, now_ms + left_ms * 9 // 10 - SLACK_MS)
            elif isinstance(effect, Delete) and (left_ms := self._kept_until_ms.pop(effect.key, 0) - now_ms) > 0:
                raise Violation(f"clocks: the frame {effect.key!r} is forgotten {left_ms} ms early")
