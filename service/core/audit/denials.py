"""Aggregates denials, so that a node's memory and writes stay bounded however many there are."""

import asyncio
from collections import Counter
from contextvars import Context

from msgspec.structs import replace

from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX
from tallymq.service.core import current_change
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.audit.outbox import Outbox, write_to_log
from tallymq.txn.model.audit import AuditRecord

WINDOW_S = 60.0
"""Equal denials within this time share a record."""
FLUSH_S = 1.0
"""How often new counts are stored."""
CALLER_RECORDS_MAX = 20
"""Records of a window for one caller. Its further denials share a record without action and resource."""
TENANT_RECORDS_MAX = 100
"""The same for one tenant, or for all anonymous callers. The shared record has no user and source either."""
RECORDS_MAX = 300
"""The same for a node."""
OTHER = "*"
"""Stands for the values that a shared record leaves out."""

_Key = tuple[str, str, str, str, str, str, str]


class Denials:
    """The denials of the current window on one node."""

    def __init__(self, outbox: Outbox) -> None:
        self.flush_s = FLUSH_S
        self._outbox = outbox
        self._records: dict[_Key, AuditRecord] = {}
        self._unflushed = Counter[_Key]()
        self._used = Counter[tuple[str, str]]()
        self._window_ends_s = 0.0
        self._timer: asyncio.TimerHandle | None = None

    def note(self, principal: Principal, action: str, resource: tuple[str, str], result: str) -> None:
        """Count a denial. Within an administrative change, the name of that replaces `action`."""
        loop = asyncio.get_running_loop()
        if loop.time() >= self._window_ends_s:
            self.flush()
            self._records.clear()
            self._used.clear()
            self._window_ends_s = loop.time() + WINDOW_S
        if (change := current_change.current.get()) is not None:
            action = change.action
        user, credential, source = principal.name, principal.credential, principal.source
        key = (user, credential, source, action, resource[0], resource[1][: NAME_BYTES_MAX + 1], result)
        self._unflushed[key if key in self._records else self._admit(key)] += 1
        if self._timer is None:
            self._timer = loop.call_later(self.flush_s, self.flush, context=Context())

    def flush(self) -> None:
        """Queue the records whose counts have grown."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for key, more in self._unflushed.items():
            known = self._records[key]
            self._records[key] = replace(known, count=known.count + more, last_time_ms=self._outbox.now_ms())
            self._outbox.put(self._records[key])
        self._unflushed.clear()

    def _admit(self, key: _Key) -> _Key:
        """Return the key under which a new kind of denial is counted, and create its record if it has none."""
        user, _, source, *_, result = key
        caller, tenant = (user, "" if user else source), (OTHER, tenant_of(user) or user)
        if self._used[caller] >= CALLER_RECORDS_MAX:
            key = (user, "", caller[1] or OTHER, OTHER, OTHER, "", result)
        if key not in self._records and self._used[tenant] >= TENANT_RECORDS_MAX:
            key = (f"{tenant[1]}/{OTHER}" if user else "", "", OTHER, OTHER, OTHER, "", result)
        if key not in self._records and len(self._records) >= RECORDS_MAX:
            key = (OTHER, "", OTHER, OTHER, OTHER, "", result)
        if key not in self._records:
            self._used.update((caller, tenant))
            record = self._outbox.new(Principal(key[0], source=key[2], credential=key[1]), *key[3:6])
            self._records[key] = replace(record, result=result, denied=True, count=0)
            write_to_log(self._records[key])
        return key
