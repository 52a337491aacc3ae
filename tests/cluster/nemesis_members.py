"""A nemesis that adds one node and removes another through the CLI while other faults occur."""

import json
import signal
import threading
from random import Random
from typing import Any

from tallymq.raftlog.membership import VOTERS_MAX
from tests.cluster.field import Field
from tests.cluster.nemesis import FullDisk, Kill, KillAll, Nemesis, Pause, PowerCut, PowerCutAll, SlowDisk
from tests.cluster.nemesis_network import Half, Loss, OneWay, SlowLink
from tests.support.nodes import Node
from tests.support.operating import Joining, Operated
from tests.support.waiting import wait_for

MEANWHILE: tuple[type[Nemesis], ...] = (
    Kill, KillAll, Pause, PowerCut, PowerCutAll, Half, OneWay, Loss, SlowLink, SlowDisk, FullDisk,
)  # fmt: skip
"""The concurrent faults. A ring or bridge prevents elections, and clock jumps do not affect membership changes."""
CHANGE_S = 300.0
"""The time that a change may take after the faults end, for a few hundred MiB on a busy machine."""
MOMENT_S = 4.0
REFUSED, UNAVAILABLE = 4, 5
ENDED = ("done", "cancelled", "failed")


class Member(Nemesis):
    """Adds a node and removes another, injecting and healing a further fault during each change.

    Each change must reach a reported end: it completes, or it is rejected and leaves the cluster unchanged.
    """

    name = "member"

    def __init__(self, field: Field, chooser: Random) -> None:
        super().__init__(field, chooser)
        self.operator = Operated(field.folder, field.cluster)

    def start(self) -> str:
        """Start the first change, and inject another fault while replicas move."""
        self.gone = self.pick()[0]
        # A shard has at most VOTERS_MAX voters, so at that size remove a node first.
        self.adds_first = len(self.field.names) < VOTERS_MAX
        coming, going = f"node-{self.field.count + 1} joins", f"{self.gone} goes"
        order = f"{coming}, then {going}" if self.adds_first else f"{going}, then {coming}"
        self._begin_change(adds=self.adds_first)
        self.meanwhile = self._meanwhile()
        return f"{order}; meanwhile {self.meanwhile.name}: {self.meanwhile.start()}"

    def heal(self) -> None:
        """Heal the fault and finish the first change, then make the second change under another fault."""
        self.meanwhile.heal()
        self._end_change(added=self.adds_first)
        self._begin_change(adds=not self.adds_first)
        self.meanwhile = self._meanwhile()
        self.meanwhile.start()
        self._wait_a_moment()
        self.meanwhile.heal()
        self._end_change(added=not self.adds_first)
        self.operator.wait_voters(*self.field.names)

    def _begin_change(self, *, adds: bool) -> None:
        if not adds:
            self.operation, _ = self._begin("remove", self.gone)
            return
        self.operation, joining = self._begin("add", f"node-{self.field.count + 1}")
        self.new = self.field.new_node(joining)
        self.new.start()
        self._wait_a_moment()
        if self.chooser.random() < 0.5:
            # Kill it while it joins: its key, settings, first log or replicas may be partly written.
            self.new.kill()
            self.new.start()
            self._wait_a_moment()

    def _end_change(self, *, added: bool) -> None:
        self._wait_for_end(self.operation)
        if added:
            self.new.arguments, self.new.line = ("--config", str(self.new.data and self.new.data / "node.toml")), ""
        else:
            gone = self.field.cluster.node(self.gone)
            # A node that has only just started may not have installed its signal handler yet.
            if gone.is_running and gone.stop() not in (0, -signal.SIGTERM):
                raise RuntimeError(f"{gone.name}, which was removed, did not stop as told: {gone.tail()}")
            self.field.retire(self.gone)
        self.field.wait_whole()

    def _meanwhile(self) -> Nemesis:
        return self.chooser.choice(MEANWHILE)(self.field, self.chooser)

    def _wait_a_moment(self) -> None:
        threading.Event().wait(self.chooser.uniform(0, MOMENT_S))

    def _begin(self, verb: str, name: str) -> tuple[int, Joining]:
        """Start a change. If the response is lost, cancel the operation and start again."""

        def look() -> dict[str, Any] | None:
            ran = self.operator.tallymq("node", verb, name, "--yes", "--no-wait")
            if ran.returncode == 0:
                return dict(json.loads(ran.stdout))
            assert ran.returncode in (REFUSED, UNAVAILABLE), (verb, name, ran.stdout, ran.stderr)
            listed = self.operator.tallymq("operation", "list")
            for begun in json.loads(listed.stdout) if listed.returncode == 0 else ():
                if begun["stage"] not in ENDED:
                    self.operator.tallymq("operation", "cancel", str(begun["operation"]), "--yes", "--no-wait")
            return None

        answer = wait_for(f"{verb} {name} to be begun", look, CHANGE_S)
        return answer["operation"]["operation"], Joining(answer.get("join_command") or "", answer.get("token") or "")

    def _wait_for_end(self, operation: int) -> None:
        """Wait until a change is done, restarting nodes that exit, as a supervisor would."""

        def look() -> bool:
            for node in self.field.nodes:
                if not node.is_running:
                    self._start_again(node)
            found = self.operator.ask("operation", "show", str(operation))
            assert found["stage"] not in ("cancelled", "failed"), found
            return bool(found["stage"] == "done")

        wait_for(f"operation {operation} to be done", look, CHANGE_S, 1.0)

    def _start_again(self, node: Node) -> None:
        # A removed node logs its removal and exits. Restart all others.
        if node.name != self.gone or "MEMBERSHIP_ENDED" not in node.tail():
            node.start()
