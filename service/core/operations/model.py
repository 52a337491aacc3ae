"""What a row of a table of operations says."""

import inspect
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import KW_ONLY, dataclass, field
from enum import Enum, Flag, auto
from functools import cached_property
from typing import Any

from tallymq.service.core.cluster import Cluster

Arguments = Mapping[str, Any]
"""The arguments of a call by name, in the order of the handler's parameters."""
Handler = Callable[..., Awaitable[Any]]
Permission = Callable[..., object]
"""Called as `permission(authorizer, **arguments)`. Raises Refused unless the principal may make the call."""
Quota = Callable[..., AbstractAsyncContextManager[None]]
"""Entered as `quota(**arguments)` around the handler. Raises Refused QUOTA_EXCEEDED."""


class On(Enum):
    """Where a forwarded call is sent first. A node that cannot serve it redirects it."""

    ANY_NODE = auto()
    METADATA = auto()
    """The leader of the metadata shard."""
    SHARD = auto()
    """The leader of the shard that the argument `shard` or the caller names. If neither does, any node."""


class Servers(Enum):
    """The permission of an operation that acts for no principal: which servers may call it. No front offers it."""

    ALL = auto()
    CERTIFIED = auto()
    """Nodes, and the gateways that have a certificate."""


class Also(Flag):
    """What a handler asks the authorizer itself, after the row's permission has admitted the call."""

    NOTHING = 0
    FILTERS = auto()
    """It limits its result or its effect to what belongs to the caller, or what the caller may see."""
    RECHECKS = auto()
    """It authorizes the call again: for a resource that only a lookup reveals, or after a wait."""


ANY_NODE, METADATA, SHARD = On.ANY_NODE, On.METADATA, On.SHARD
FILTERS, RECHECKS = Also.FILTERS, Also.RECHECKS


@dataclass(frozen=True)
class Audit:
    """How the audit log records a change: as one of the resource of this `kind` that `argument` names."""

    kind: str = "cluster"
    argument: str = ""
    """An argument, or a field of one."""
    _: KW_ONLY
    action: Callable[[Arguments], str] | None = None
    """Returns the call's name in the log, if that is not the operation's `short_name`."""
    if_changed: bool = False
    """Programs repeat the call at every start, so it is recorded only if it changes something."""
    formats: Mapping[str, Callable[[Any], str]] = field(default_factory=dict)
    """How to show the arguments that must not appear as they are."""


@dataclass(frozen=True)
class Operation:
    """One row. Its `name` and the names of its handler's parameters are part of the peer protocol."""

    name: str
    handler: Handler
    on: On
    needs: Permission | Servers
    _: KW_ONLY
    also: Also = Also.NOTHING
    retry: bool = False
    """Whether it may be repeated when its outcome is unknown."""
    long_poll: bool = False
    """Whether it waits for `wait_ms`. It ends early if the caller loses the permission."""
    quota: Callable[[Cluster], Quota] | None = None
    audit: Audit | None = None

    @property
    def short_name(self) -> str:
        """The name without its subject, as metrics and the audit log show it."""
        return self.name.rpartition(".")[2]

    def bind(self, positional: Sequence[object], named: Arguments) -> Arguments:
        """Return all arguments of a call."""
        return {**self._defaults, **dict(zip(self._defaults, positional, strict=False)), **named}

    @cached_property
    def _defaults(self) -> Arguments:
        _, *parameters = inspect.signature(self.handler).parameters.values()
        return {each.name: each.default for each in parameters}


class Table:
    """Operations, listed under the class whose methods are their handlers."""

    def __init__(self, by_class: Mapping[type, Sequence[Operation]]) -> None:
        self.by_class = by_class
        self.by_handler = {each.handler: each for rows in by_class.values() for each in rows}
