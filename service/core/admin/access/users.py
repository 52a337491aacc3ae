"""Manage users, access keys, grants and the authorization mode."""

import re
from bisect import bisect_right
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import cast

from msgspec.structs import replace

from tallymq.proto.access_keys import KEY_ID, digest_of
from tallymq.proto.broker_logic.validation import (
    NAME_BYTES_MAX,
    TIME_MS_MAX,
    check_items,
    check_name,
    check_range,
    check_text,
)
from tallymq.service.core.access.authorizer import CLUSTER, UNRESOLVED, Action, Authorizer, Principal, Resource
from tallymq.service.core.access.mqtt_grants import CLIENT_ID, Filters, check_pattern, expand
from tallymq.service.core.access.policy import MQTT_TOPIC, Kind, tenant_of
from tallymq.service.core.clients.expiry import ExpiringCredential
from tallymq.service.core.cluster import Cluster
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.identity.secrets import Secrets
from tallymq.service.core.queries.watching import poll_until
from tallymq.txn.metadata.access import GRANTS_MAX
from tallymq.txn.model.access import AccessKey, AuthMode, Grant, UserState
from tallymq.txn.model.commands import (
    AddKey,
    Barrier,
    ChangeGrants,
    Command,
    CreateUser,
    DeleteKey,
    DeleteUser,
    RecoverAdministrator,
    SetAuthMode,
    SuspendUser,
)

USERS_LISTED_MAX = 100
"""Users per page. With the most grants and the longest names, a page has 3 MB."""
SPREAD_S = 1.0
"""How long a change waits for the connected nodes to receive it."""
DIGEST_BYTES = 32
SECRET_BYTES_MAX = 255

ACTIONS = {each.name.lower(): each for each in (Action.DESCRIBE, Action.PUBLISH, Action.CONSUME, Action.DECIDE)}
ACTIONS["administer"] = Action.ADMINISTER
_PERMISSIONS_OF: dict[str, tuple[str, ...]] = {
    "cluster": tuple(ACTIONS),
    "tenant": tuple(ACTIONS),
    "topic": ("describe", "publish", "consume", "administer"),
    "consumer_group": ("describe", "consume", "administer"),
    "producer_group": ("describe", "decide", "administer"),
    MQTT_TOPIC: ("publish", "consume"),
}
_PREFIX = re.compile(r"([A-Za-z0-9._-]+/)?[A-Za-z0-9._-]*\*")


@dataclass(frozen=True)
class User:
    """A principal with its keys, whose digests are left out, and its grants."""

    name: str
    state: UserState
    expiring: Sequence[ExpiringCredential] = ()


@dataclass(frozen=True)
class AuthStatus:
    """The mode and the caller. `administrators` is empty unless the caller may manage access."""

    mode: AuthMode
    caller: Principal
    grants: tuple[Grant, ...]
    administrators: list[str]
    needs_identity: bool = False
    """Whether the caller is anonymous, and gets no more than the status until it has a credential."""


class AccessAdmin:
    """Access control use cases."""

    def __init__(
        self,
        cluster: Cluster,
        authorizer: Authorizer,
        secrets: Secrets,
        expiring: Callable[[], Sequence[ExpiringCredential]],
    ) -> None:
        self._cluster = cluster
        self._authorizer = authorizer
        self._secrets = secrets
        self._expiring = expiring

    async def create_user(self, principal: Principal, name: str, key: AccessKey, secret: str = "") -> User:
        """Create a user with its first key, which can sign requests if its `secret` is given. A repeat succeeds."""
        await self._authorize_held_grants(principal, name)
        _check_key(name, key)
        return await self._change_user(name, CreateUser(name, self._sealed(key, secret)))

    async def add_key(self, principal: Principal, name: str, key: AccessKey, secret: str = "") -> User:
        """Give a user a second key, which can sign requests if its `secret` is given. A repeat succeeds."""
        await self._authorize_held_grants(principal, name)
        _check_key(name, key)
        return await self._change_user(name, AddKey(name, self._sealed(key, secret)))

    async def check_key_expiry(self, principal: Principal, name: str, expires_ms: int) -> None:
        """Raise Refused unless a new key can expire then."""
        check_range(expires_ms, 0, TIME_MS_MAX, "expires_time_ms")
        await self._cluster.catch_up(self._cluster.metadata)
        if expires_ms <= self._cluster.metadata.clock_ms:
            raise _invalid("A new key must expire in the future.")

    async def delete_key(self, principal: Principal, name: str, key_id: str) -> User:
        """Delete one of a user's keys."""
        await self._authorize_held_grants(principal, name)
        _check_key_id(key_id)
        return await self._change_user(name, DeleteKey(name, key_id))

    async def delete_user(self, principal: Principal, name: str) -> None:
        """Delete a user with its keys, grants and quotas. Its webhooks and mirrors stop."""
        await self._authorize_held_grants(principal, name)
        await self._change(DeleteUser(name))

    async def suspend_user(self, principal: Principal, name: str) -> User:
        """Reject every call of a principal, and stop its streams, webhooks and mirrors. A repeat succeeds."""
        await self._authorize_held_grants(principal, name)
        return await self._change_user(name, SuspendUser(name, suspended=True))

    async def resume_user(self, principal: Principal, name: str) -> User:
        """Lift a suspension. A repeat succeeds."""
        await self._authorize_held_grants(principal, name)
        return await self._change_user(name, SuspendUser(name, suspended=False))

    async def get_user(self, principal: Principal, name: str) -> User:
        """Return a principal that has keys or grants."""
        _check_principal(name)
        await self._cluster.catch_up(self._cluster.metadata)
        if name not in self._authorizer.policy.users:
            raise Refused(Error.UNKNOWN_USER, name)
        return self._user(name)

    async def list_users(self, principal: Principal, after: str = "", limit: int = 0) -> list[User]:
        """Return the principals that the caller may manage and whose names sort after `after`, in that order."""
        check_range(limit, 1, USERS_LISTED_MAX, "limit", zero=True)
        check_text(after, 0, NAME_BYTES_MAX, "after")
        await self._cluster.catch_up(self._cluster.metadata)
        names = list(self._authorizer.policy.users)
        found: list[User] = []
        for name in names[bisect_right(names, after) :]:
            if self._authorizer.allows(principal, Action.MANAGE_ACCESS, Resource("user", name)):
                found.append(self._user(name))
                if len(found) == (limit or USERS_LISTED_MAX):
                    break
        return found

    async def add_grants(self, principal: Principal, name: str, grants: Sequence[Grant]) -> User:
        """Add grants to any name. The caller must administer that name and everything that the grants cover."""
        return await self._change_user(name, ChangeGrants(name, add=tuple(grants)))

    async def remove_grants(self, principal: Principal, name: str, grants: Sequence[Grant]) -> User:
        """Remove those of the grants that the principal has."""
        return await self._change_user(name, ChangeGrants(name, remove=tuple(grants)))

    async def set_auth_mode(
        self, principal: Principal, mode: int, administrator: str = "", key: AccessKey | None = None
    ) -> None:
        """Set the `AuthMode`. With `administrator`, first make that user an administrator and give it `key`.

        Without it, only an administrator can turn authorization on, so that the caller is never locked out.
        """
        check_range(mode, min(AuthMode), max(AuthMode), "mode")
        if administrator or key is not None:
            _check_administrator(administrator, key := key or AccessKey("", b""))
            await self._change(SetAuthMode(mode, administrator, key))
            return
        await self._cluster.catch_up(self._cluster.metadata)
        if mode != AuthMode.OFF and not self._authorizer.policy.allows(principal.name, Action.MANAGE_ACCESS, CLUSTER):
            raise Refused(Error.MISSING_FIELD, "administrator and key, because the caller is not an administrator")
        await self._change(SetAuthMode(mode))

    async def recover_administrator(self, principal: Principal, name: str, key: AccessKey) -> None:
        """Make a user an administrator whose only key is `key`. No front offers this; see `controllers.access`."""
        _check_administrator(name, key)
        await self._change(RecoverAdministrator(name, key))

    async def get_auth_status(self, principal: Principal) -> AuthStatus:
        """Return the mode and the caller's identity and grants, as this node knows them."""
        policy = self._authorizer.policy
        users = policy.users if self._authorizer.allows(principal, Action.MANAGE_ACCESS, CLUSTER) else {}
        administrators = [name for name in users if policy.allows(name, Action.MANAGE_ACCESS, CLUSTER)]
        needs_identity = not principal.name and self._authorizer.needs_identity(principal)
        return AuthStatus(policy.mode, principal, policy.grants(principal.name), administrators, needs_identity)

    async def get_permission(self, principal: Principal, wanted: Grant, name: str = "") -> tuple[bool, AuthMode]:
        """Return whether the grants of `name`, or else the caller's, include `wanted`, and the mode."""
        if name not in ("", principal.name):
            _check_principal(name)
        _check_grant(wanted)
        policy, name = self._authorizer.policy, name or principal.name
        if wanted.kind == MQTT_TOPIC:
            # A placeholder in the question stands for any client ID.
            asked = expand(wanted.pattern, name, CLIENT_ID) or wanted.pattern
            return Filters(policy.mqtt_grants(name), name, CLIENT_ID).cover(wanted.permission, asked), policy.mode
        return policy.allows(name, ACTIONS[wanted.permission], _resource(name, wanted)), policy.mode

    async def _authorize_held_grants(self, principal: Principal, name: str) -> None:
        """A key gives all the user's grants, so a caller that changes the user must administer those too."""
        _check_principal(name)
        await self._cluster.catch_up(self._cluster.metadata)
        for grant in self._authorizer.policy.grants(name):
            self._authorizer.authorize(principal, Action.MANAGE_ACCESS, _resource(name, grant))

    def _sealed(self, key: AccessKey, secret: str) -> AccessKey:
        check_text(secret, 0, SECRET_BYTES_MAX, "secret")
        if secret and digest_of(secret) != key.digest:
            raise _invalid("secret_sha256 is not the SHA-256 of the secret.")
        return replace(key, sealed_secret=self._secrets.seal(key.id, secret) if secret else b"")

    async def _change_user(self, name: str, command: Command) -> User:
        await self._change(command)
        return self._user(name)

    async def _change(self, command: Command) -> None:
        """Commit a change, and give the other nodes a moment to apply it, so that a new key works on each at once."""
        cluster, metadata = self._cluster, self._cluster.metadata
        await cluster.require(metadata, command)
        index = metadata.last_index

        def has_spread() -> bool:
            connected = cluster.host.connected_peers()
            return all(peer.synced_index > index for peer in metadata.peer_progress() if peer.member in connected)

        if metadata.peer_progress():
            # A follower learns that an entry is committed with the next one.
            with suppress(Refused):
                await cluster.ask(metadata, Barrier())
                await poll_until(has_spread, SPREAD_S)

    def _user(self, name: str) -> User:
        state = self._authorizer.policy.users.get(name, UserState())
        keys = tuple(replace(key, digest=b"", sealed_secret=b"") for key in state.keys)
        return User(name, replace(state, keys=keys), [use for use in self._expiring() if use.user == name])


def may_change_grants(authorizer: Authorizer, principal: Principal, name: str, grants: Sequence[Grant]) -> None:
    """Require the right to manage a user and all that the grants cover, which only valid grants tell."""
    authorizer.authorize(principal, Action.MANAGE_ACCESS, Resource("user", name))
    _check_principal(name)
    check_items(len(grants), 1, GRANTS_MAX, "grants")
    for grant in grants:
        _check_grant(grant)
        authorizer.authorize(principal, Action.MANAGE_ACCESS, _resource(name, grant))


def may_see_permission(authorizer: Authorizer, principal: Principal, name: str, **_: object) -> None:
    """Admit callers that ask about themselves, or about a user that they manage."""
    if name in ("", principal.name):
        authorizer.authorize(principal, Action.DISCOVER, CLUSTER)
    else:
        authorizer.authorize(principal, Action.MANAGE_ACCESS, Resource("user", name))


def _resource(name: str, grant: Grant) -> Resource:
    """Return what a grant of `name` covers. MQTT topics lie within the tenant of that name, so it stands for them."""
    return Resource("user", name) if grant.kind == MQTT_TOPIC else Resource(cast("Kind", grant.kind), grant.pattern)


def _check_principal(name: str) -> None:
    """Reject what cannot be a user's name, a certificate's common name or `jwt:SUBJECT`."""
    check_text(name, 1, NAME_BYTES_MAX, "name")
    if not name.isprintable() or name != name.strip() or "*" in name or name == UNRESOLVED:
        hint = "Name one user, certificate or jwt:SUBJECT, without wildcards or spaces around it."
        raise Refused(Error.ILLEGAL_NAME, "name", message="The principal's name is not valid.", hint=hint)


def _invalid(message: str) -> Refused:
    return Refused(Error.OUT_OF_RANGE, message=message, hint="docs/security.md describes users, keys and grants.")


def _check_key_id(key_id: str) -> None:
    if not KEY_ID.fullmatch(key_id):
        raise _invalid("A key's ID is TMQ followed by 16 of the characters A to Z and 2 to 7.")


def _check_key(name: str, key: AccessKey) -> None:
    check_name(name, "name")
    _check_key_id(key.id)
    check_range(key.expires_ms, 0, TIME_MS_MAX, "expires_time_ms")
    if len(key.digest) != DIGEST_BYTES:
        raise _invalid(f"secret_sha256 must have {2 * DIGEST_BYTES} hexadecimal digits.")


def _check_administrator(name: str, key: AccessKey) -> None:
    _check_key(name, key)
    if key.expires_ms:
        raise _invalid("This administrator's key cannot expire.")
    if tenant_of(name):
        raise _invalid(f"{name} belongs to a tenant, and so cannot administer the cluster.")


def _check_grant(grant: Grant) -> None:
    permissions = _PERMISSIONS_OF.get(grant.kind)
    if permissions is None:
        raise _invalid(f"A grant's kind must be one of {', '.join(_PERMISSIONS_OF)}.")
    if grant.permission not in permissions:
        raise _invalid(f"The permission on a {grant.kind} must be one of {', '.join(permissions)}.")
    if grant.kind == "cluster" and grant.pattern:
        hint = "Leave the name empty to cover the whole cluster, or choose the kind of thing that it names."
        raise Refused(Error.TEXT_TOO_LONG, message="A grant on the cluster takes no name.", hint=hint)
    check_text(grant.pattern, 0, NAME_BYTES_MAX, "pattern")
    if grant.kind == "tenant":
        check_name(f"{grant.pattern}/x", "tenant")
    elif grant.kind == MQTT_TOPIC:
        check_pattern(grant.pattern)
    elif grant.kind != "cluster" and not _PREFIX.fullmatch(grant.pattern):
        check_name(grant.pattern, "pattern")
