"""What a front must know of a principal before it spends anything on it: whether it is let in, and whether it may use
the administrators' reserve. This only saves work. The node that serves a call still authorizes it.
"""

from collections.abc import Iterable
from typing import Protocol

from tallymq.service.core.access.authorizer import CLUSTER, Action, Authorizer, Principal
from tallymq.service.core.access.policy import tenant_of
from tallymq.txn.model.access import Grant


class Standing(Protocol):
    """A node knows these from its policy, and a gateway asks a node."""

    def turns_away(self, principal: Principal) -> bool:
        """Return whether the caller is anonymous although the cluster requires an identity of its host."""

    async def admit(self, principal: Principal) -> None:
        """Raise Refused UNAUTHENTICATED if so."""

    def is_administrator(self, name: str) -> bool:
        """Return whether a principal administers the whole cluster."""


def administers_cluster(name: str, grants: Iterable[Grant]) -> bool:
    """Return whether these grants make a principal an administrator of the whole cluster."""
    return not tenant_of(name) and any(each.permission == "administer" and each.kind == "cluster" for each in grants)


class LocalStanding:
    """The `Standing` of a node."""

    def __init__(self, authorizer: Authorizer) -> None:
        self._authorizer = authorizer

    def turns_away(self, principal: Principal) -> bool:
        """See `Standing`."""
        return not principal.name and self._authorizer.needs_identity(principal)

    async def admit(self, principal: Principal) -> None:
        """See `Standing`."""
        if self.turns_away(principal):
            self._authorizer.authorize(principal, Action.DISCOVER, CLUSTER)

    def is_administrator(self, name: str) -> bool:
        """See `Standing`."""
        return name in self._authorizer.operators or administers_cluster(name, self._authorizer.policy.grants(name))
