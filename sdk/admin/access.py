"""The methods of `tally.admin` for users, grants and the authorization mode, and what they return."""

import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime
from typing import Literal, Self, TypedDict

from tallymq.admin._calls import Caller, built, operation
from tallymq.admin._reading import read, read_all, result
from tallymq.exceptions import ConfigurationError
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.types import Duration, duration_ms

USERS_PER_PAGE = 100

AuthMode = Literal["off", "audit_only", "enforcing", "unknown"]
_MODES = {"off": pb.AUTH_MODE_OFF, "audit_only": pb.AUTH_MODE_AUDIT_ONLY, "enforcing": pb.AUTH_MODE_ENFORCING}
ROLES: dict[str, dict[str, tuple[str, ...]]] = {
    "producer": {
        "topic": ("publish",),
        "producer_group": ("decide",),
        "mqtt_topic": ("publish",),
        "wide": ("publish", "decide"),
    },
    "consumer": dict.fromkeys(("topic", "consumer_group", "mqtt_topic", "wide"), ("consume",)),
    "viewer": dict.fromkeys(("topic", "consumer_group", "producer_group", "wide"), ("describe",)),
    "admin": dict.fromkeys(("topic", "consumer_group", "producer_group", "wide"), ("administer",)),
}
"""The permissions of each role by kind of resource. "wide" stands for a tenant or the cluster."""


@dataclass(frozen=True, slots=True, order=True)
class Grant:
    """A permission on some resources.

    Attributes:
        permission: "describe", "publish", "consume", "decide" or "administer".
        kind: "topic", "consumer_group", "producer_group", "mqtt_topic", "tenant" or "cluster".
        pattern: A name; for topics and groups also a prefix followed by `*`. Empty for the cluster. For
            "mqtt_topic", a topic filter that may contain `${client_id}` and `${username}`.

    Example:
        tally.admin.add_grants("billing", [Grant("publish", "topic", "invoices*")])
    """

    permission: str
    kind: str
    pattern: str = ""

    @classmethod
    def of_role(cls, role: str, kind: str, pattern: str = "") -> list[Self]:
        """Return the grants that a "producer", "consumer", "viewer" or "admin" needs on a resource, if any.

        Example:
            tally.admin.add_grants("billing", Grant.of_role("consumer", "topic", "orders"))
        """
        if role not in ROLES:
            raise ConfigurationError(f"role is one of {', '.join(ROLES)}, not {role!r}.")
        permissions = ROLES[role].get("wide" if kind in ("tenant", "cluster") else kind, ())
        return [cls(permission, kind, pattern) for permission in permissions]


@dataclass(frozen=True, slots=True)
class AccessKey:
    """An access key, which the caller generates. The cluster never returns its secret, so store it.

    Attributes:
        key_id: The public part.
        secret: The secret part. Unless the key is for signing, only its digest is sent.

    Example:
        key = AccessKey.generate()
        vault.store(key.key_id, key.secret)
        tally.admin.create_user("billing", key)
    """

    key_id: str
    secret: str = field(repr=False)

    @classmethod
    def generate(cls) -> Self:
        """Return a new key.

        Example:
            key = AccessKey.generate()
        """
        return cls(*generate_key())

    @property
    def credential(self) -> str:
        """The key as a client's `credential` takes it."""
        return f"{self.key_id}:{self.secret}"


class _KeyFields(TypedDict, total=False):
    key_id: str
    secret_sha256: str


def key_fields(key: AccessKey) -> _KeyFields:
    """Return a key as the fields of a request."""
    if not isinstance(key, AccessKey):
        raise ConfigurationError(f"key is an AccessKey, not {type(key).__name__}.", hint="Call AccessKey.generate().")
    return {"key_id": key.key_id, "secret_sha256": digest_of(key.secret).hex()}


@result
class UserKey:
    """An access key of a user, without its secret.

    Attributes:
        key_id: Its id.
        created_time: When it was created.
        expires_time: When it stops working; None for never.

    Example:
        for key in tally.admin.describe_user("billing").keys:
            print(key.key_id, key.expires_time)
    """

    key_id: str
    created_time: datetime | None
    expires_time: datetime | None


@result
class ExpiringCredential:
    """An access key or a client certificate that expires within 14 days, and was in use within the last 25 hours.

    Attributes:
        credential: The id of the key, or "certificate".
        expires_time: When it stops working.
        used_time: When it was last seen in use.

    Example:
        for each in tally.admin.describe_user("billing").expiring:
            print(each.credential, each.expires_time)
    """

    credential: str
    expires_time: datetime
    used_time: datetime


@result
class User:
    """A principal that has access keys or grants.

    Attributes:
        name: A user, the common name of a certificate, or `jwt:SUBJECT`.
        created_time: When it got its first key; None if it has only ever had grants.
        keys: Its keys, oldest first.
        grants: Its grants.
        suspended_time: Since when it is suspended; None if it is not.
        expiring: Its keys and certificates that are in use although they expire soon.

    Example:
        for user in tally.admin.list_users():
            print(user.name, user.grants)
    """

    name: str
    created_time: datetime | None
    keys: tuple[UserKey, ...]
    grants: tuple[Grant, ...]
    suspended_time: datetime | None
    expiring: tuple[ExpiringCredential, ...] = ()


@result
class AuthStatus:
    """The authorization mode, and whom the cluster takes the caller for.

    Attributes:
        mode: Whether grants are checked.
        principal: The caller; None if it is anonymous.
        credential: The id of its access key, "jwt" or "certificate".
        grants: Its grants.
        administrators: The cluster's administrators, if the caller may manage users.

    Example:
        status = tally.admin.auth_status()
        print(status.mode, status.principal)
    """

    mode: AuthMode
    principal: str | None
    credential: str | None
    grants: tuple[Grant, ...]
    administrators: tuple[str, ...]


@result
class PermissionCheck:
    """Whether grants allow something. It is true if they do.

    Attributes:
        granted: The answer.
        mode: The mode, which decides whether a missing grant matters.

    Example:
        check = tally.admin.check_permission(Grant("publish", "topic", "invoices"), name="billing")
        print(check.granted, check.mode)
    """

    granted: bool
    mode: AuthMode

    def __bool__(self) -> bool:
        return self.granted


class AccessOperations(Caller):
    """The part of `Operations` that handles users, grants and the authorization mode."""

    @operation
    async def create_user(
        self,
        name: str,
        key: AccessKey,
        *,
        signing: bool = False,
        expires_after: Duration | None = None,
        timeout_s: float | None = None,
    ) -> User:
        """Create a user with its first access key. A repeat with the same key succeeds.

        Args:
            name: The user.
            key: From `AccessKey.generate()`.
            signing: Let RocketMQ clients use the key too. The secret is then sent, only over TLS or loopback, and the
                nodes need `secrets_key`.
            expires_after: How long the key works, such as "90d". By default it never expires.
            timeout_s: Overrides the client's timeout.

        Returns:
            The user, with any grants that were made to its name before.

        Raises:
            UserExists: The user has another key.

        Example:
            tally.admin.create_user("billing", key := AccessKey.generate())
        """
        request = built(pb.CreateUserRequest, name=name, **key_fields(key), secret=key.secret if signing else "")
        return await self._store_key(request, expires_after, timeout_s)

    @operation
    async def add_user_key(
        self,
        name: str,
        key: AccessKey,
        *,
        signing: bool = False,
        expires_after: Duration | None = None,
        timeout_s: float | None = None,
    ) -> User:
        """Give a user a second access key, if need be in place of an expired one. A repeat with the same key succeeds.

        Args:
            name: The user.
            key: From `AccessKey.generate()`.
            signing: As for `create_user`.
            expires_after: As for `create_user`.
            timeout_s: Overrides the client's timeout.

        Returns:
            The user.

        Raises:
            UnknownUser: There is no such user.

        Example:
            tally.admin.add_user_key("billing", key := AccessKey.generate())
        """
        request = built(pb.AddUserKeyRequest, name=name, **key_fields(key), secret=key.secret if signing else "")
        return await self._store_key(request, expires_after, timeout_s)

    async def _store_key(
        self,
        request: pb.CreateUserRequest | pb.AddUserKeyRequest,
        expires_after: Duration | None,
        timeout_s: float | None,
    ) -> User:
        if expires_after is not None:
            request.expires_time_ms = min(
                int(time.time() * 1_000) + duration_ms("expires_after", expires_after), 2**63 - 1
            )
        user = (await self._call_with_secret(request.secret, request, pb.UserReply, timeout_s)).user
        if request.expires_time_ms and any(
            key.key_id == request.key_id and not key.expires_time_ms for key in user.keys
        ):
            deletion = built(pb.DeleteUserKeyRequest, name=request.name, key_id=request.key_id)
            await self._call(deletion, pb.UserReply, timeout_s)
            raise ConfigurationError(
                f"The server stored the key of {request.name} without its expiry, so the key was deleted again.",
                hint="Upgrade all nodes and gateways, then add a new key to the user.",
            )
        return read(User, user)

    @operation
    async def delete_user_key(self, name: str, key_id: str, *, timeout_s: float | None = None) -> User:
        """Delete one of a user's access keys, and end the streams that use it.

        Args:
            name: The user.
            key_id: The key's id. Of a whole key, only the id is sent.
            timeout_s: Overrides the client's timeout.

        Returns:
            The user.

        Raises:
            UnknownUser: There is no such user.

        Example:
            tally.admin.delete_user_key("billing", old_key.key_id)
        """
        request = built(pb.DeleteUserKeyRequest, name=name, key_id=key_id)
        request.key_id = request.key_id.strip().partition(":")[0]
        return read(User, (await self._call(request, pb.UserReply, timeout_s)).user)

    @operation
    async def list_users(self, *, timeout_s: float | None = None) -> list[User]:
        """List the principals that have keys or grants, and that the caller may manage.

        Args:
            timeout_s: Overrides the client's timeout, for each 100 users.

        Returns:
            The users, sorted by name.

        Example:
            names = [user.name for user in tally.admin.list_users()]
        """
        request = pb.ListUsersRequest(limit=USERS_PER_PAGE)
        return read_all(User, await self._all_by_name(request, pb.ListUsersReply, "users", timeout_s))

    @operation
    async def describe_user(self, name: str, *, timeout_s: float | None = None) -> User:
        """Describe a user.

        Args:
            name: The user.
            timeout_s: Overrides the client's timeout.

        Returns:
            Its keys and grants.

        Raises:
            UnknownUser: There is no such user.

        Example:
            print(tally.admin.describe_user("billing").grants)
        """
        return read(User, (await self._call(built(pb.GetUserRequest, name=name), pb.UserReply, timeout_s)).user)

    @operation
    async def delete_user(self, name: str, *, timeout_s: float | None = None) -> None:
        """Delete a user with its keys, grants and quotas, and stop its streams, webhooks and mirrors.

        A later user of the same name inherits nothing.

        Args:
            name: The user.
            timeout_s: Overrides the client's timeout.

        Raises:
            UnknownUser: There is no such user.

        Example:
            tally.admin.delete_user("billing")
        """
        await self._call(built(pb.DeleteUserRequest, name=name), pb.DeleteUserReply, timeout_s)

    @operation
    async def suspend_user(self, name: str, *, timeout_s: float | None = None) -> User:
        """Reject every call of a user, and stop its streams, MQTT connections, webhooks and mirrors.

        Args:
            name: A user, or a certificate's name or `jwt:SUBJECT` that has grants. It keeps all that it has.
            timeout_s: Overrides the client's timeout.

        Returns:
            The user.

        Raises:
            UnknownUser: There is no such user.

        Example:
            tally.admin.suspend_user("billing")
        """
        return read(User, (await self._call(built(pb.SuspendUserRequest, name=name), pb.UserReply, timeout_s)).user)

    @operation
    async def resume_user(self, name: str, *, timeout_s: float | None = None) -> User:
        """Lift a user's suspension. Its webhooks and mirrors continue where they stopped.

        Args:
            name: The user.
            timeout_s: Overrides the client's timeout.

        Returns:
            The user.

        Raises:
            UnknownUser: There is no such user.

        Example:
            tally.admin.resume_user("billing")
        """
        return read(User, (await self._call(built(pb.ResumeUserRequest, name=name), pb.UserReply, timeout_s)).user)

    @operation
    async def add_grants(self, name: str, grants: Iterable[Grant], *, timeout_s: float | None = None) -> User:
        """Add grants to a principal, which need not be a created user.

        Args:
            name: A user, the common name of a certificate, or `jwt:SUBJECT`.
            grants: 1 to 100 grants.
            timeout_s: Overrides the client's timeout.

        Returns:
            The principal, with all its grants.

        Example:
            tally.admin.add_grants("billing", Grant.of_role("producer", "topic", "invoices*"))
        """
        request = built(pb.AddGrantsRequest, name=name, grants=_messages(grants))
        reply = await self._call(request, pb.UserReply, timeout_s)
        return read(User, reply.user)

    @operation
    async def remove_grants(self, name: str, grants: Iterable[Grant], *, timeout_s: float | None = None) -> User:
        """Remove grants from a principal, and end the streams that needed them.

        Args:
            name: The principal.
            grants: 1 to 100 grants. Those that it does not have are ignored.
            timeout_s: Overrides the client's timeout.

        Returns:
            The principal, with the grants that remain.

        Example:
            tally.admin.remove_grants("billing", [Grant("publish", "topic", "invoices*")])
        """
        request = built(pb.RemoveGrantsRequest, name=name, grants=_messages(grants))
        reply = await self._call(request, pb.UserReply, timeout_s)
        return read(User, reply.user)

    @operation
    async def check_permission(
        self, wanted: Grant, *, name: str | None = None, timeout_s: float | None = None
    ) -> PermissionCheck:
        """Ask whether a principal's grants allow something, whatever the mode.

        Args:
            wanted: The permission and the resource.
            name: A user that the caller manages. By default the caller.
            timeout_s: Overrides the client's timeout.

        Returns:
            The answer, which is true if they do.

        Example:
            assert tally.admin.check_permission(Grant("publish", "topic", "invoices"), name="billing")
        """
        (asked,) = _messages([wanted])
        request = built(
            pb.GetPermissionRequest, permission=asked.permission, kind=asked.kind, pattern=asked.pattern, name=name
        )
        return read(PermissionCheck, await self._call(request, pb.GetPermissionReply, timeout_s))

    @operation
    async def set_auth_mode(
        self,
        mode: Literal["off", "audit_only", "enforcing"],
        *,
        administrator: str | None = None,
        key: AccessKey | None = None,
        timeout_s: float | None = None,
    ) -> None:
        """Turn authorization on or off. A caller that is no administrator must create one to turn it on.

        Args:
            mode: "audit_only" logs what "enforcing" would deny.
            administrator: The user that becomes an administrator.
            key: Its key. Store it first: if the reply is lost, it may be the only key that still works.
            timeout_s: Overrides the client's timeout.

        Example:
            tally.admin.set_auth_mode("enforcing", administrator="admin", key=key)
        """
        if mode not in _MODES:
            raise ConfigurationError(f'mode is "off", "audit_only" or "enforcing", not {mode!r}.')
        if (administrator is None) != (key is None):
            raise ConfigurationError("administrator and key go together.")
        fields = _KeyFields() if key is None else key_fields(key)
        request = built(pb.SetAuthModeRequest, mode=_MODES[mode], administrator=administrator, **fields)
        await self._call(request, pb.SetAuthModeReply, timeout_s)

    @operation
    async def auth_status(self, *, timeout_s: float | None = None) -> AuthStatus:
        """Ask whether grants are checked, and whom the cluster takes this client for.

        Args:
            timeout_s: Overrides the client's timeout.

        Returns:
            The mode, and the caller's name and grants.

        Example:
            print(tally.admin.auth_status().principal)
        """
        return read(AuthStatus, await self._call(pb.GetAuthStatusRequest(), pb.GetAuthStatusReply, timeout_s))


def _messages(grants: object) -> list[pb.Grant]:
    given = list(grants) if isinstance(grants, Iterable) else None
    if given is None or not all(isinstance(each, Grant) for each in given):
        raise ConfigurationError(f"Grants are given as a list of Grant, not as {grants!r}.")
    return [built(pb.Grant, permission=each.permission, kind=each.kind, pattern=each.pattern) for each in given]
