"""What goes wrong at the service level. Each fault is the method of its name."""

from typing import TYPE_CHECKING

from tallymq.service.core.errors import Error, Refused
from tallymq.txn.model.types import STATE_MACHINE_VERSION
from tests.simulator.shape import Fault
from tests.simulator.swarm import clocks, coverage, epochs

if TYPE_CHECKING:
    from tests.simulator.swarm.actions.client import Client
    from tests.simulator.swarm.log import Log
    from tests.simulator.swarm.node import Node
    from tests.simulator.swarm.world import Swarm

NAMES = ("a", "b", "c")
OUTAGE_MS = 180_000
"""Longer than the deadline of a frame, and shorter than the window of a request id."""

FAULTS = {
    "kill": 0.3,
    "kill before entry": 0.3,
    "kill after entry": 0.3,
    "snapshot": 0.2,
    "outage": 0.15,
    "wrong clock": 0.3,
    "wrong clocks": 0.3,
    "new leader": 0.8,
    "lag": 0.4,
    "disconnect": 0.4,
    "slow commits": 0.3,
    "slow links": 0.3,
    "upgrade": 0.5,
    "go back": 0.5,
    "finish upgrade": 0.3,
    "restore": 0.3,
    "recover": 0.15,
    "small steps": 0.0,
    "suspend": 0.15,
}
"""How often each happens per second. "small steps" lasts for the whole run; see `node.Handle`."""


class Faults:
    """The faults of one run."""

    def __init__(self, world: Swarm) -> None:
        self.happened = 0
        self.is_healed = False
        self._world = world
        self._kill_at: tuple[str, Fault] | None = None
        self._entries_left = 0
        self._has_backup = False
        self._finishes = 0
        """The operator's calls to finish the upgrade that may have taken effect."""

    @property
    def is_held(self) -> bool:
        """Whether every shard must still have a version that the last release can read."""
        is_member = self._world.nodes[NAMES[-1]] in self._world.members()
        return self._world.shape.holds_upgrade and is_member and not self._finishes

    def happen(self, fault: Fault) -> None:
        """Begin a fault."""
        self.happened += 1
        self._world.note("fault", fault.kind, *fault.nodes)
        getattr(self, "_" + fault.kind.replace(" ", "_"))(self._world.nodes[fault.nodes[0]], fault)

    def heal(self) -> None:
        """End all faults, and complete the upgrade."""
        self.is_healed, self._kill_at = True, None
        for node in self._world.nodes.values():
            node.wall_wrong_ms = 0
            self._upgrade_node(node, 0)

    def kills_at_entry(self, log: Log, when: str) -> bool:
        """Count an entry that is being committed, and kill its leader if a fault has waited for it."""
        if self._kill_at is None or self._kill_at[0] != when:
            return False
        self._entries_left -= 1
        if self._entries_left:
            return False
        (_, fault), self._kill_at = self._kill_at, None
        self._world.kill(log.leader.node, fault.for_us)
        return True

    def _kill(self, node: Node, fault: Fault) -> None:
        self._world.kill(node, fault.for_us)

    def _kill_before_entry(self, _node: Node, fault: Fault) -> None:
        self._kill_at, self._entries_left = ("before", fault), fault.size

    def _kill_after_entry(self, _node: Node, fault: Fault) -> None:
        self._kill_at, self._entries_left = ("after", fault), fault.size

    def _snapshot(self, node: Node, fault: Fault) -> None:
        self._world.kill(node, fault.for_us)
        node.install_snapshots()

    def _outage(self, _node: Node, _fault: Fault) -> None:
        self._world.restart_all(OUTAGE_MS)

    def _suspend(self, _node: Node, _fault: Fault) -> None:
        clocks.suspend(self._world, OUTAGE_MS)

    def _wrong_clock(self, _node: Node, fault: Fault) -> None:
        if not any(node.wall_wrong_ms for node in self._world.nodes.values()) and len(self._world.members()) > 1:
            clocks.set_wrong(self._world, fault, 1)

    def _wrong_clocks(self, _node: Node, fault: Fault) -> None:
        clocks.set_wrong(self._world, fault, 2 + fault.size % 3 // 2)

    def _new_leader(self, _node: Node, fault: Fault) -> None:
        self._world.logs[fault.seed % len(self._world.logs)].depose(fault.for_us * (fault.size % 2))

    def _lag(self, node: Node, fault: Fault) -> None:
        self._set_for_a_while(node, "lag_us", 100_000 * fault.size, 0, fault)

    def _slow_commits(self, _node: Node, fault: Fault) -> None:
        self._set_for_a_while(self._world, "commit_us_max", 40_000 * fault.size, self._world.DELAY_US_MAX, fault)

    def _slow_links(self, _node: Node, fault: Fault) -> None:
        self._set_for_a_while(self._world, "link_us_max", 40_000 * fault.size, self._world.DELAY_US_MAX, fault)

    def _set_for_a_while(self, owner: object, name: str, value: int, usual: int, fault: Fault) -> None:
        setattr(owner, name, value)
        self._world.after(fault.for_us, setattr, owner, name, usual)

    def _disconnect(self, node: Node, fault: Fault) -> None:
        self._world.links.disconnect(node.name)
        self._world.after(fault.for_us, self._world.links.connect, node.name)

    def _upgrade(self, _node: Node, fault: Fault) -> None:
        self._upgrade_node(self._world.nodes[NAMES[-1]], fault.for_us)

    def _upgrade_node(self, node: Node, down_us: int) -> None:
        if node.version < STATE_MACHINE_VERSION:
            self._world.kill(node, down_us)
            node.version = STATE_MACHINE_VERSION

    def _go_back(self, _node: Node, fault: Fault) -> None:
        node = self._world.nodes[NAMES[-1]]
        if self.is_held and node.may_lead and len(self._world.members()) > 1:
            self._world.kill(node, fault.for_us)
            node.version = self._world.shape.old_version
            self._world.coverage.counts[coverage.GOING_BACK] += 1

    def _finish_upgrade(self, _node: Node, fault: Fault) -> None:
        async def finish_upgrade(client: Client) -> None:
            self._finishes += 1
            try:
                await client.admin("FinishUpgrade")
            except Refused as refused:
                if refused.name == Error.UPGRADE_UNFINISHED:
                    self._finishes -= 1
                raise

        self._world.act(finish_upgrade, fault.seed, fault.nodes)

    def _restore(self, _node: Node, fault: Fault) -> None:
        self._lose_history(None, fault)

    def _recover(self, node: Node, fault: Fault) -> None:
        self._lose_history(node if node in self._world.members() else self._world.members()[0], fault)

    def _lose_history(self, survivor: Node | None, fault: Fault) -> None:
        """Keep the shards as they are now, and go back to them later. A survivor has each up to another moment."""
        if self._has_backup:
            return
        world, backup, self._has_backup = self._world, epochs.Backup(self._world), True
        chance = world.random(f"cuts {fault.seed}")
        for log in world.logs:
            if survivor is None:
                backup.add(log)
            else:
                world.after(chance.randrange(fault.for_us), backup.add, log)
        world.after(fault.for_us, self._begin_epoch, backup, survivor)

    def _begin_epoch(self, backup: epochs.Backup, survivor: Node | None) -> None:
        self._has_backup = False
        if not self.is_healed:
            epochs.begin(self._world, backup, survivor)
