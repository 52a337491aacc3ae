"""Records administrative changes: once before their first effect, and again with their result.

A call that gets no further than validation, a redirect or a dry run has no effect, and leaves no record. Neither does a
command that would leave the metadata as it is.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping
from functools import wraps
from types import MethodType
from typing import Any

from msgspec.structs import replace

from tallymq.proto.refusals import Error
from tallymq.service.core import current_change
from tallymq.service.core.access import Principal
from tallymq.service.core.admin.administration import SUBJECTS
from tallymq.service.core.audit import catalog
from tallymq.service.core.audit.denials import Denials
from tallymq.service.core.audit.outbox import ELECTION_S, LASTING_ERRORS, Outbox, write_to_log
from tallymq.service.core.broker import Broker
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Refused, from_exception
from tallymq.service.core.host import Shard
from tallymq.service.core.lifecycle import time_left_s
from tallymq.txn import machine
from tallymq.txn.model.audit import AuditRecord
from tallymq.txn.model.commands import Barrier, Command, Entry, RaiseVersion
from tallymq.txn.model.outcomes import Result
from tallymq.txn.model.types import Delete, Put

RESULT_S = 1.0
"""How long a reply waits for its result to be stored."""
REPEATABLE = frozenset(
    {
        *("create_topic", "update_topic", "put_group", "update_group", "set_filter", "join", "create_webhook"),
        *("create_tenant", "update_tenant", "update_user_quotas", "create_user", "add_key", "add_grants"),
    }
)
"""Changes that programs repeat at every start. They are recorded only if they change something."""
BAD_TOKENS = frozenset({Error.TOKEN_UNKNOWN, Error.TOKEN_USED, Error.TOKEN_EXPIRED})
"""Denials that do not come from the authorizer."""

_NO_CHANGE = (RaiseVersion, Barrier)
_UseCase = Callable[..., Awaitable[Any]]


def record_changes(broker: Broker, cluster: Cluster, outbox: Outbox, denials: Denials) -> None:
    """Wrap every use case of a broker that may change something, and the consumers' changes of filters."""
    found: list[tuple[str, object, str]] = [("filters", broker, "claim_filter"), ("filters", broker, "hold_filter")]
    for subject, kind in SUBJECTS.items():
        names = [name for name, _ in inspect.getmembers(kind, inspect.iscoroutinefunction) if name[0] != "_"]
        found += [(subject, getattr(broker.admin, subject), name) for name in names if catalog.is_recorded(name)]
    for subject, owner, name in found:
        recorded = _recording(cluster, outbox, denials, subject, getattr(type(owner), name))
        setattr(owner, name, MethodType(recorded, owner))


def _recording(cluster: Cluster, outbox: Outbox, denials: Denials, subject: str, use_case: _UseCase) -> _UseCase:
    signature = inspect.signature(use_case)

    @wraps(use_case)
    async def recorded(*positional: object, **named: object) -> object:
        outer = current_change.current.get()
        if isinstance(outer, _Change) and not outer.has_ended:
            return await use_case(*positional, **named)
        change = _Change(cluster, outbox, subject, use_case.__name__, signature.bind(*positional, **named).arguments)
        token, result = current_change.current.set(change), str(Error.OUTCOME_UNKNOWN)
        try:
            reply = await use_case(*positional, **named)
            result = "OK"
        except Exception as error:
            result = from_exception(error).name
            if result in BAD_TOKENS:
                denials.note(change.principal, change.action, ("cluster", ""), result)
            raise
        finally:
            current_change.current.reset(token)
            record = change.end(result)
        if record is not None:
            await outbox.wait(record, _within_deadline(RESULT_S))
        return reply

    return recorded


class _Change:
    """One call of a use case. Tasks that it starts inherit it, and may outlive it."""

    def __init__(
        self, cluster: Cluster, outbox: Outbox, subject: str, use_case: str, arguments: Mapping[str, Any]
    ) -> None:
        self._cluster = cluster
        self._outbox = outbox
        self._call = subject, use_case, {name: arguments[name] for name in arguments if name not in _CALLER}
        self.principal: Principal = arguments["principal"]
        self._record: AuditRecord | None = None
        self.action = catalog.action_of(use_case, arguments)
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
        if self.action in REPEATABLE and _result_without_change(shard, command) is not None:
            # It is a read then, and needs a current view.
            await cluster.catch_up(shard)
            if (result := _result_without_change(shard, command)) is not None:
                return result
        self._begin_in_order()
        return None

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
            if error.name not in LASTING_ERRORS:
                raise
            write_to_log(record)
            self._outbox.put(record)
        self._record = record

    async def _begin_elsewhere(self) -> None:
        """Wait for the record to be stored. An operator must be able to act even if that is impossible."""
        record = self._record = self._new_record()
        self._outbox.put(record)
        if not await self._outbox.wait(record, _within_deadline(ELECTION_S)):
            write_to_log(record)

    def _new_record(self) -> AuditRecord:
        kind, name, detail = catalog.describe(*self._call)
        if self.resource[0]:
            kind, name = self.resource
        return self._outbox.new(self.principal, self.action, kind, name, detail)


_CALLER = ("self", "principal")


def _result_without_change(shard: Shard, command: Command) -> Result | None:
    """Return the result of a command on the metadata shard if it would write nothing new, else None."""
    view = shard.view
    (result,), effects = machine.apply(view, Entry(shard.last_index + 1, shard.clock_ms, (command,)))
    writes = [each for each in effects if isinstance(each, Put | Delete)]
    is_same = all(view.get(each.key) == (each.value if isinstance(each, Put) else None) for each in writes)
    return result if is_same else None


def _within_deadline(seconds: float) -> float:
    """Return a wait that leaves the caller at least half of its time."""
    left_s = time_left_s()
    return seconds if left_s is None else min(seconds, left_s / 2)
