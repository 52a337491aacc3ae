"""The values of access control: the mode, users, access keys and grants, as stored in the metadata shard."""

from enum import IntEnum

from tallymq.txn.model.types import Struct


class AuthMode(IntEnum):
    """Whether grants are checked."""

    OFF = 0
    AUDIT_ONLY = 1
    """Calls that lack a grant are logged, and allowed."""
    ENFORCING = 2


class AccessKey(Struct, frozen=True):
    """An access key. `digest` is the SHA-256 of its secret. The state machine sets `created_ms`."""

    id: str
    digest: bytes
    created_ms: int = 0
    sealed_secret: bytes = b""
    """The encrypted secret, if the key may sign requests."""
    expires_ms: int = 0
    """When it stops working, in Unix milliseconds; 0 for never."""


class Grant(Struct, frozen=True, order=True):
    """A permission on the resources of one kind whose names match `pattern`.

    `permission` is describe, publish, consume, decide or administer. `kind` is topic, consumer_group or producer_group,
    with a name or a prefix followed by `*`; or tenant, with a tenant's name; or cluster, with an empty pattern; or
    mqtt_topic, with an MQTT topic filter.
    """

    permission: str
    kind: str
    pattern: str = ""


ADMINISTRATOR = Grant("administer", "cluster")


class UserState(Struct, frozen=True):
    """A principal's keys and sorted grants. `created_ms` is 0 if it has only ever had grants."""

    keys: tuple[AccessKey, ...] = ()
    grants: tuple[Grant, ...] = ()
    created_ms: int = 0
    id: int = 0
    """The index of the entry that gave the user its first key, so an id is never reused.

    It is 0 before state machine version 12.
    """
    suspended_ms: int = 0
    """When the user was suspended, or 0."""


class Deletion(Struct, frozen=True):
    """The index and time of the entry that last deleted a user or tenant of a given name."""

    index: int = 0
    time_ms: int = 0


class AccessState(Struct, frozen=True):
    """The `AuthMode`, the number of users, and the index of the entry that last changed the access state."""

    mode: int = 0
    user_count: int = 0
    revision: int = 0
