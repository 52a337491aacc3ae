"""Records administrative changes: once before their first effect, and again with their result.

A call that gets no further than validation, a redirect or a dry run has no effect, and leaves no record. Neither does a
command that would leave the metadata as it is.
"""

from msgspec.structs import replace

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.audit import catalog
from tallymq.service.core.audit.outbox import ELECTION_S, Outbox, write_to_log
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.host import Shard
from tallymq.service.core.lifecycle import time_left_s
from tallymq.service.core.operations.model import Arguments, Audit
from tallymq.txn import machine
from tallymq.txn.model.audit import AuditRecord
from tallymq.txn.model.commands import Barrier, Command, Entry, RaiseVersion
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Delete, Put

_NO_CHANGE = (RaiseVersion, Barrier)


class Change:
    """One call of an operation. Tasks that it starts inherit it, and may outlive it."""

    def __init__(self, cluster: Cluster, outbox: Outbox, name: str, audit: Audit, arguments: Arguments) -> None:
        self._cluster = cluster
        self._outbox = outbox
        self._audit = audit
        self._arguments = {each: value for each, value in arguments.items() if each != "principal"}
        self.principal: Principal = arguments["principal"]
        self._record: AuditRecord | None = None
        self.action = audit.action(arguments) if audit.action else name
        self.resource = ("", "")
        self.has_ended = False

    async def before(self, shard: Shard, command: Command | None = None) -> Result | None:
        """Record the call before it acts on a shard. Return the command's result if it need not be proposed."""
        cluster = self._cluster
        if self.has_ended or self._record is not None or not shard.is_leader or isinstance(command, _NO_CHANGE):
            return None
        if command is None or shard is not cluster.metadata:
            await self._begin_elsewhere()
            return None
        if command.adds_data and cluster.host.write_error is not None:
            # The shard rejects this proposal at once.
            return None
        if self._audit.if_changed and _result_without_change(shard, command) is not None:
            # It is a read then, and needs a current view.
            await cluster.catch_up(shard)
            if (result := _result_without_change(shard, command)) is not None:
                return result
        self._begin_in_order()
        return None

    async def before_local(self) -> None:
        """Record a call that acts on no shard."""
        if self._record is None:
            await self._begin_elsewhere()

    def end(self, result: str) -> AuditRecord | None:
        """Queue and return the record with its result, if the call has acted."""
        self.has_ended = True
        if self._record is None:
            return None
        record = replace(self._record, result=result, last_time_ms=self._cluster.metadata.clock_ms)
        write_to_log(record)
        self._outbox.put(record)
        return record

    def _begin_in_order(self) -> None:
        """Put the record into the metadata shard's log, ahead of the command."""
        record = self._new_record()
        try:
            self._outbox.propose(record)
        except Refused as error:
            if error.name != Error.DISK_FULL:
                raise
            write_to_log(record)
            self._outbox.put(record)
        self._record = record

    async def _begin_elsewhere(self) -> None:
        """Wait for the record to be stored. An operator must be able to act even if that is impossible."""
        record = self._record = self._new_record()
        self._outbox.put(record)
        if not await self._outbox.wait(record, within_deadline(ELECTION_S)):
            write_to_log(record)

    def _new_record(self) -> AuditRecord:
        kind, name, detail = catalog.describe(self._audit, self._arguments)
        if self.resource[0]:
            kind, name = self.resource
        return self._outbox.new(self.principal, self.action, kind, name, detail)


def _result_without_change(shard: Shard, command: Command) -> Result | None:
    """Return the result of a command on the metadata shard if it would write nothing new, else None."""
    view = shard.view
    (result,), effects = machine.apply(view, Entry(shard.last_index + 1, shard.clock_ms, (command,)))
    writes = [each for each in effects if isinstance(each, Put | Delete)]
    is_same = all(view.get(each.key) == (each.value if isinstance(each, Put) else None) for each in writes)
    return result if is_same else None


def within_deadline(seconds: float) -> float:
    """Return a wait that leaves the caller at least half of its time."""
    left_s = time_left_s()
    return seconds if left_s is None else min(seconds, left_s / 2)
