"""The administrative call that the current task serves, for the audit log."""

from contextvars import ContextVar
from typing import Protocol

from tallymq.service.core.host import Shard
from tallymq.txn.model.commands import Command
from tallymq.txn.model.outcomes import Result


class Change(Protocol):
    """A call that may change something. Implemented in `audit.changes`."""

    action: str
    resource: tuple[str, str]

    async def before(self, shard: Shard, command: Command | None = None) -> Result | None:
        """Record the call before it acts on a shard. Return the command's result if it need not be proposed."""

    async def before_local(self) -> None:
        """Record a call that acts on no shard."""


current = ContextVar[Change | None]("change", default=None)


def concerns(kind: str, name: str) -> None:
    """Name the resource of the current call, if its arguments do not."""
    if (change := current.get()) is not None:
        change.resource = kind, name


async def about_to_change(shard: Shard) -> None:
    """Record the current call before it acts without a command. `Cluster.ask` does this for commands."""
    if (change := current.get()) is not None:
        await change.before(shard)
