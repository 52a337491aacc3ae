"""A slow or hung disk, during which an operator stops whichever node `ok_to_stop` allows.

The oracle is the cluster itself: every shard must accept writes after the loss of that node.
"""

import signal

from tallymq import Tally
from tests.cluster.nemesis import Nemesis
from tests.support.sick_disks import HUNG_S, wait_for_writes
from tests.support.waiting import wait_for

SURVIVAL_S = 60.0


class HungDisk(Nemesis):
    """The syncs of one node never return. Then the first node that may be stopped is killed."""

    name = "hung-disk"
    delay_s = HUNG_S

    def start(self) -> str:
        """Spoil the victim's disk, ask about it last, and kill the node that is allowed to stop."""
        field, (sick,) = self.field, self.pick()
        wait_for_writes(field.cluster)
        field.slow_disk(sick, self.delay_s)
        others = [name for name in field.names if name != sick]
        asked = [*self.chooser.sample(others, len(others)), sick]
        with Tally(field.cluster.url, tls=field.certificates.tls) as tally:

            def allowed() -> str | None:
                return next((name for name in asked if tally.admin.ok_to_stop([name]).ok), None)

            self.victims = [wait_for("a node that may be stopped", allowed, SURVIVAL_S)]
        self.signal(signal.SIGKILL)
        if self.victims == [sick]:
            # A process cannot end while one of its syncs is held.
            field.heal_disks()
        field.cluster.node(self.victims[0]).kill()
        wait_for_writes(field.cluster, SURVIVAL_S)
        return f"{sick}, then {self.victims[0]} is killed"

    def heal(self) -> None:
        """Heal the disk and restart the killed node."""
        self.field.heal_disks()
        self.field.cluster.node(self.victims[0]).start()


class ThrottledDisk(HungDisk):
    """Each sync of one node takes a second. Then the first node that may be stopped is killed."""

    name = "throttled-disk"
    delay_s = 1.0
