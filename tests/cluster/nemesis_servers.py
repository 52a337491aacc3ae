"""Faults of the servers that only a `Deployment` has."""

from tests.cluster.deployment import GATEWAY, SECOND_SITE
from tests.cluster.nemesis import Nemesis


class KillGateway(Nemesis):
    """Kills the gateway with SIGKILL."""

    name = "kill-gateway"
    server = GATEWAY

    def start(self) -> str:
        """Kill the server."""
        self.field.others[self.server].kill()
        return self.server

    def heal(self) -> None:
        """Restart the server."""
        self.field.others[self.server].start()


class KillSecondSite(KillGateway):
    """Kills the other end of the mirrors with SIGKILL."""

    name = "kill-second-site"
    server = SECOND_SITE


class PauseGateway(Nemesis):
    """Suspends the gateway, and later resumes it."""

    name = "pause-gateway"

    def start(self) -> str:
        """Send SIGSTOP."""
        self.field.others[GATEWAY].freeze()
        return GATEWAY

    def heal(self) -> None:
        """Send SIGCONT."""
        self.field.others[GATEWAY].thaw()


class CutOffGateway(Nemesis):
    """Drops the replies of some nodes to the gateway. Its requests still arrive, and so do its clients."""

    name = "cut-off-gateway"

    def start(self) -> str:
        """Choose the nodes and drop their packets."""
        self.field.network.deafen(GATEWAY, self.pick(self.chooser.randint(1, len(self.field.names))))
        return f"it does not hear {', '.join(sorted(self.victims))}"

    def heal(self) -> None:
        """Restore all links."""
        self.field.network.heal()
