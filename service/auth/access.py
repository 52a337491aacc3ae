"""The one authorization decision. Every call into the core passes `Authorizer.authorize` before it acts."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Literal, NamedTuple

from tallymq.service.core.errors import Refused


class Principal(NamedTuple):
    """The caller, as a front authenticated it."""

    name: str = ""
    """The common name of the client's certificate; empty for an anonymous caller."""


class Action(Enum):
    """What a caller wants to do."""

    DESCRIBE = auto()
    PUBLISH = auto()
    """Publish or prepare messages."""
    DECIDE = auto()
    """Commit, roll back, or answer checks for a producer group."""
    CONSUME = auto()
    ADMINISTER = auto()
    """Create, change or delete topics, groups and dead letters."""
    FORCE_DECISION = auto()
    """Decide another producer's transaction."""
    CHANGE_NODES = auto()


class Resource(NamedTuple):
    """What an action applies to. An empty name means all of its kind."""

    kind: Literal["cluster", "topic", "consumer_group", "producer_group"]
    name: str = ""


CLUSTER = Resource("cluster")


@dataclass(frozen=True)
class Authorizer:
    """Restricts changes of nodes and forced decisions to operators, and allows everything else."""

    operators: tuple[str, ...] = ()
    """Names of the operators. If there are none, every caller is one."""
    nodes_need_name: bool = False
    """Whether anonymous callers may not change the nodes even then."""

    def authorize(self, principal: Principal, action: Action, resource: Resource) -> None:
        """Raise Refused NOT_AN_OPERATOR unless the principal may do this."""
        if action is not Action.CHANGE_NODES and action is not Action.FORCE_DECISION:
            return
        if self.operators and principal.name not in self.operators:
            caller = principal.name or "a client without a certificate"
            raise Refused("NOT_AN_OPERATOR", f"{caller} is not in `operators`")
        if action is Action.CHANGE_NODES and self.nodes_need_name and not principal.name:
            raise Refused("NOT_AN_OPERATOR", "a client without a certificate, and no `operators` are set")
