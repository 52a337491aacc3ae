"""A gateway's `Standing`. It has no policy, so it asks a node in the background, and delays no call for that."""

from collections import OrderedDict
from collections.abc import Awaitable, Callable
from time import monotonic

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.access.users import AuthStatus
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.standing import administers_cluster
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.shares.pool import holder_of
from tallymq.service.core.tasks import Tasks
from tallymq.txn.metadata.tenant import is_tenant
from tallymq.txn.model.access import AuthMode

KNOWN_S = 10.0
KNOWN_MAX = 10_000


class RemoteStanding:
    """`ask` runs `get_auth_status` on a node. `check` makes a call that a node refuses if it requires an identity."""

    def __init__(
        self, ask: Callable[[Principal], Awaitable[AuthStatus]], check: Callable[[Principal], Awaitable[object]]
    ) -> None:
        self._ask = ask
        self._check = check
        self._needs_identity = False
        """The nodes treat all anonymous callers of one gateway alike, whatever their hosts."""
        self._asked_s = OrderedDict[str, float]()
        self._administrators: set[str] = set()
        self._tasks = Tasks()

    def close(self) -> None:
        """Cancel the questions in progress."""
        self._tasks.cancel()

    def turns_away(self, principal: Principal) -> bool:
        """See `Standing`. A tenant's principal is neither anonymous nor an administrator, so no node is asked."""
        name = principal.name
        if not is_tenant(holder_of(name)) and monotonic() >= self._asked_s.get(name, -KNOWN_S) + KNOWN_S:
            self._asked_s[name] = monotonic()
            self._asked_s.move_to_end(name)
            if len(self._asked_s) > KNOWN_MAX:
                self._administrators.discard(self._asked_s.popitem(last=False)[0])
            self._tasks.start(self._learn(principal) if name else self._learn_of_anonymous(principal))
        return not name and self._needs_identity

    async def admit(self, principal: Principal) -> None:
        """See `Standing`. Only a node's answer rejects a caller, so a change of the mode takes effect at once."""
        if self.turns_away(principal):
            await self._check(principal)
            self._needs_identity = False

    def is_administrator(self, name: str) -> bool:
        """See `Standing`."""
        return name in self._administrators

    async def _learn_of_anonymous(self, principal: Principal) -> None:
        try:
            with deadline(None):
                await self._check(principal)
        except Refused as refused:
            self._needs_identity |= refused.name == Error.UNAUTHENTICATED
        else:
            self._needs_identity = False

    async def _learn(self, principal: Principal) -> None:
        try:
            with deadline(None):
                status = await self._ask(principal)
        except Refused:
            return
        self._needs_identity |= status.mode is AuthMode.ENFORCING
        if administers_cluster(principal.name, status.grants):
            self._administrators.add(principal.name)
        else:
            self._administrators.discard(principal.name)
