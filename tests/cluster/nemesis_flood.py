"""A nemesis that has the nodes rewrite their logs while other faults occur."""

import threading
from contextlib import suppress
from random import Random

import grpc

from tallymq.proto.admin_pb2 import EraseDeletedReply, EraseDeletedRequest
from tallymq.proto.admin_pb2_grpc import AdminStub
from tests.cluster.field import Field
from tests.cluster.nemesis import FullDisk, Kill, KillAll, Nemesis, PowerCut, PowerCutAll
from tests.support.mixed_topics import files_with, publish_together
from tests.support.operating import END_S, Operated
from tests.support.waiting import wait_for

MEANWHILE: tuple[type[Nemesis], ...] = (Kill, KillAll, PowerCut, PowerCutAll, FullDisk)
JUNK = b"<junk of flood> "
FLOOD_MIB = 40
"""More than two segments."""
MOMENT_S = 4.0
ERASURE_S = 600.0
"""An erasure rewrites every entry of the round so far, and yields to the load."""


class Flood(Nemesis):
    """Floods a topic, purges it, and interrupts its erasure. Afterwards no file may hold any of the flood."""

    name = "flood"
    keeps_majority = False

    def __init__(self, field: Field, chooser: Random) -> None:
        super().__init__(field, chooser)
        self.operator = Operated(field.folder, field.cluster)
        self.meanwhile = chooser.choice(MEANWHILE)(field, chooser)

    def start(self) -> str:
        """Begin the erasure, and inject another fault at a random point of it."""
        self.field.cluster.create_topic("flood", 1)
        for _ in range(FLOOD_MIB):
            wait_for("a message of the flood", self._publish)
        self.operator.ask("topic", "purge", "flood", "--yes")
        self.erasure_id = wait_for("the erasure to begin", lambda: self._erase().erasure_id)
        threading.Event().wait(self.chooser.uniform(0, MOMENT_S))
        return f"meanwhile {self.meanwhile.name}: {self.meanwhile.start()}"

    def heal(self) -> None:
        """Heal the other fault, and finish the erasure."""
        self.meanwhile.heal()
        self.field.wait_whole()
        wait_for("the erasure to end", lambda: self._erase(self.erasure_id).done, ERASURE_S, pause_s=0.5)
        for node in self.field.nodes:
            assert not (files := files_with(node, JUNK)), f"{node.name} has kept the flood in {files}"

    def _erase(self, erasure_id: str = "") -> EraseDeletedReply:
        for node in self.field.nodes:
            with suppress(grpc.RpcError), node.channel() as channel:
                return AdminStub(channel).EraseDeleted(EraseDeletedRequest(erasure_id=erasure_id), timeout=END_S)
        return EraseDeletedReply()

    def _publish(self) -> bool:
        try:
            publish_together(self.field.nodes[0], flood=JUNK * ((1 << 20) // len(JUNK)))
        except grpc.RpcError:
            return False
        return True
