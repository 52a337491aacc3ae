"""The records of the audit log."""

from tallymq.txn.model.types import Struct

STARTED = "STARTED"
"""The result of a change that has begun. A record keeps this result if the node stops before storing the outcome."""


class AuditRecord(Struct, frozen=True):
    """A change, or `count` equal denials until `last_time_ms`. `time_ms` and `id` identify it.

    `tenant` is the user's tenant. `kind` and `resource` name what was acted on. `result` is STARTED, OK or an error's
    name.
    """

    time_ms: int
    id: int
    node: str
    user: str
    tenant: str
    credential: str
    source: str
    action: str
    kind: str
    resource: str
    detail: str = ""
    result: str = STARTED
    denied: bool = False
    count: int = 1
    last_time_ms: int = 0


class AuditCount(Struct, frozen=True):
    """The number of records in a share of the audit log."""

    records: int
