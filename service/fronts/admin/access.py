"""The handlers of the Admin methods for users, grants and the authorization mode."""

from msgspec.structs import asdict, replace

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.admin.access.users import AccessAdmin, User
from tallymq.service.core.errors import Error, Refused
from tallymq.service.core.operations.calls import Calls
from tallymq.service.fronts.admin.replies import expiring_message
from tallymq.txn.model.access import AccessKey, AuthMode, Grant

_MODES = {
    AuthMode.OFF: pb.AUTH_MODE_OFF,
    AuthMode.AUDIT_ONLY: pb.AUTH_MODE_AUDIT_ONLY,
    AuthMode.ENFORCING: pb.AUTH_MODE_ENFORCING,
}


class AccessHandlers:
    """A part of `Admin`, whose methods the fronts look up by name."""

    _call: Calls

    async def create_user(self, request: pb.CreateUserRequest, principal: Principal) -> pb.UserReply:
        key = await self._new_key(request, principal)
        return _reply(await self._call(AccessAdmin.create_user, principal, request.name, key, request.secret))

    async def add_user_key(self, request: pb.AddUserKeyRequest, principal: Principal) -> pb.UserReply:
        key = await self._new_key(request, principal)
        return _reply(await self._call(AccessAdmin.add_key, principal, request.name, key, request.secret))

    async def _new_key(self, request: pb.CreateUserRequest | pb.AddUserKeyRequest, principal: Principal) -> AccessKey:
        key = replace(_key(request), expires_ms=request.expires_time_ms)
        if key.expires_ms:
            await self._call(AccessAdmin.check_key_expiry, principal, request.name, key.expires_ms)
        return key

    async def delete_user_key(self, request: pb.DeleteUserKeyRequest, principal: Principal) -> pb.UserReply:
        return _reply(await self._call(AccessAdmin.delete_key, principal, request.name, request.key_id))

    async def delete_user(self, request: pb.DeleteUserRequest, principal: Principal) -> pb.DeleteUserReply:
        await self._call(AccessAdmin.delete_user, principal, request.name)
        return pb.DeleteUserReply()

    async def suspend_user(self, request: pb.SuspendUserRequest, principal: Principal) -> pb.UserReply:
        return _reply(await self._call(AccessAdmin.suspend_user, principal, request.name))

    async def resume_user(self, request: pb.ResumeUserRequest, principal: Principal) -> pb.UserReply:
        return _reply(await self._call(AccessAdmin.resume_user, principal, request.name))

    async def get_user(self, request: pb.GetUserRequest, principal: Principal) -> pb.UserReply:
        return _reply(await self._call(AccessAdmin.get_user, principal, request.name))

    async def list_users(self, request: pb.ListUsersRequest, principal: Principal) -> pb.ListUsersReply:
        found = await self._call(AccessAdmin.list_users, principal, request.after, request.limit)
        return pb.ListUsersReply(users=map(_user, found))

    async def add_grants(self, request: pb.AddGrantsRequest, principal: Principal) -> pb.UserReply:
        return _reply(await self._call(AccessAdmin.add_grants, principal, request.name, [*map(_grant, request.grants)]))

    async def remove_grants(self, request: pb.RemoveGrantsRequest, principal: Principal) -> pb.UserReply:
        return _reply(
            await self._call(AccessAdmin.remove_grants, principal, request.name, [*map(_grant, request.grants)])
        )

    async def set_auth_mode(self, request: pb.SetAuthModeRequest, principal: Principal) -> pb.SetAuthModeReply:
        mode = next((mode for mode, number in _MODES.items() if number == request.mode), None)
        if mode is None:
            raise Refused(Error.OUT_OF_RANGE if request.mode else Error.MISSING_FIELD, "mode")
        key = _key(request) if request.key_id or request.secret_sha256 else None
        await self._call(AccessAdmin.set_auth_mode, principal, mode, request.administrator, key)
        return pb.SetAuthModeReply()

    async def get_auth_status(self, _request: pb.GetAuthStatusRequest, principal: Principal) -> pb.GetAuthStatusReply:
        status = await self._call(AccessAdmin.get_auth_status, principal)
        return pb.GetAuthStatusReply(
            mode=_MODES[status.mode],
            principal=status.caller.name,
            credential=status.caller.credential,
            grants=[pb.Grant(**asdict(grant)) for grant in status.grants],
            administrators=status.administrators,
        )

    async def get_permission(self, request: pb.GetPermissionRequest, principal: Principal) -> pb.GetPermissionReply:
        is_granted, mode = await self._call(AccessAdmin.get_permission, principal, _grant(request), request.name)
        return pb.GetPermissionReply(granted=is_granted, mode=_MODES[mode])


def _key(request: pb.CreateUserRequest | pb.AddUserKeyRequest | pb.SetAuthModeRequest) -> AccessKey:
    try:
        return AccessKey(request.key_id, bytes.fromhex(request.secret_sha256))
    except ValueError:
        raise Refused(Error.OUT_OF_RANGE, "secret_sha256 is not hexadecimal") from None


def _grant(given: pb.Grant | pb.GetPermissionRequest) -> Grant:
    return Grant(given.permission, given.kind, given.pattern)


def _user(user: User) -> pb.User:
    return pb.User(
        name=user.name,
        created_time_ms=user.state.created_ms,
        suspended_time_ms=user.state.suspended_ms,
        keys=[
            pb.UserKey(key_id=key.id, created_time_ms=key.created_ms, expires_time_ms=key.expires_ms)
            for key in user.state.keys
        ],
        grants=[pb.Grant(**asdict(grant)) for grant in user.state.grants],
        expiring=map(expiring_message, user.expiring),
    )


def _reply(user: User) -> pb.UserReply:
    return pb.UserReply(user=_user(user))
