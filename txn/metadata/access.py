"""Users, their access keys and grants, and the authorization mode.

A user's keys and grants are one record, so deleting the user deletes both. Unless the mode is off, one administrator
always remains that is not suspended and has a key that never expires. Repeating a command that adds something changes
nothing.
"""

from msgspec.structs import replace

from tallymq.txn.metadata import deletions, owners, versioning
from tallymq.txn.metadata.tenant import drop_quotas, give_defaults, is_full, tenant_subject
from tallymq.txn.model import jumps, keys
from tallymq.txn.model.access import ADMINISTRATOR, AccessKey, AccessState, AuthMode, UserState
from tallymq.txn.model.commands import (
    AddKey,
    ChangeGrants,
    CreateUser,
    DeleteKey,
    DeleteUser,
    RecoverAdministrator,
    SetAuthMode,
    SuspendUser,
)
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.state import MARK, Mark
from tallymq.txn.model.types import ACCOUNTING_VERSION

USERS_MAX = 5_000
"""The most principals with keys or grants. An administrator's recovery may exceed it."""
KEYS_MAX = 2
GRANTS_MAX = 100
"""The most grants of one principal."""


def state(draft: Draft) -> AccessState:
    """Return the mode and the revision."""
    return draft.get(keys.ACCESS, AccessState) or AccessState()


def users(draft: Draft) -> dict[str, UserState]:
    """Return all users, sorted by name."""
    pairs = draft.range(keys.USERS, keys.end_of(keys.USERS), state(draft).user_count + 1, UserState)
    return {key.removeprefix(keys.USERS).decode(): user for key, user in pairs}


def touch(draft: Draft) -> None:
    """Raise the revision, so that every node rebuilds its policy."""
    draft.put(keys.ACCESS, replace(state(draft), revision=draft.index))
    draft.metadata_changed()


def create_user(draft: Draft, command: CreateUser) -> Done | Rejection:
    """Create a user with its first key. Grants that were made to the name beforehand stay."""
    user = _user(draft, command.name) or UserState()
    if user.created_ms and not _has(user, command.key):
        return Rejection.USER_EXISTS
    return _add_key(draft, command.name, user, command.key)


def add_key(draft: Draft, command: AddKey) -> Done | Rejection:
    """Give a user another key."""
    user = _user(draft, command.name)
    return Rejection.UNKNOWN_USER if user is None else _add_key(draft, command.name, user, command.key)


def delete_key(draft: Draft, command: DeleteKey) -> Done | Rejection:
    """Delete one of a user's keys."""
    user = _user(draft, command.name)
    if user is None:
        return Rejection.UNKNOWN_USER
    kept = tuple(key for key in user.keys if key.id != command.key_id)
    return Rejection.UNKNOWN_KEY if kept == user.keys else _store(draft, command.name, replace(user, keys=kept))


def delete_user(draft: Draft, command: DeleteUser) -> Done | Rejection:
    """Delete a user with its keys, grants and quotas, and orphan its webhooks and mirrors."""
    name = command.name
    result = Rejection.UNKNOWN_USER if _user(draft, name) is None else _store(draft, name, UserState())
    # Stored data: older entries leave the user's quotas, webhooks and mirrors.
    if not isinstance(result, Rejection) and versioning.known(draft) >= ACCOUNTING_VERSION:
        drop_quotas(draft, name)
        owners.orphan(draft, lambda owner: owner == name)
        deletions.record(draft, tenant_subject(name), name)
    return result


def suspend(draft: Draft, command: SuspendUser) -> Done | Rejection:
    """Suspend or resume a principal. It keeps all that it has."""
    user = _user(draft, command.name)
    if user is None:
        return Rejection.UNKNOWN_USER
    since_ms = (user.suspended_ms or draft.stamped_ms) if command.suspended else 0
    return _store(draft, command.name, replace(user, suspended_ms=since_ms))


def change_grants(draft: Draft, command: ChangeGrants) -> Done | Rejection:
    """Add and remove grants. The name need not be that of a created user."""
    user = _user(draft, command.name) or UserState()
    if command.remove and set(command.remove).isdisjoint(user.grants):
        return Rejection.UNKNOWN_GRANT
    grants = {*user.grants, *command.add}.difference(command.remove)
    if command.add and len(grants) > GRANTS_MAX:
        return Rejection.TOO_MANY_GRANTS
    return _store(draft, command.name, replace(user, grants=tuple(sorted(grants))))


def set_mode(draft: Draft, command: SetAuthMode) -> Done | Rejection:
    """Set the mode, after making `administrator`, if there is one, an administrator with the given key."""
    if command.administrator:
        user = _promoted(_user(draft, command.administrator))
        if isinstance(result := _add_key(draft, command.administrator, user, command.key), Rejection):
            return result
    elif command.mode != AuthMode.OFF and not _keyed_administrators(draft):
        return Rejection.LAST_ADMINISTRATOR
    draft.put(keys.ACCESS, replace(state(draft), mode=command.mode))
    touch(draft)
    return Done()


def recover_administrator(draft: Draft, command: RecoverAdministrator) -> Done | Rejection:
    """Make a user an administrator whose only key is the given one."""
    user = _promoted(_user(draft, command.name))
    kept = tuple(key for key in user.keys if (key.id, key.digest) == (command.key.id, command.key.digest))
    return _add_key(draft, command.name, replace(user, keys=kept), command.key, is_limited=False)


def _user(draft: Draft, name: str) -> UserState | None:
    return draft.get(keys.user_key(name), UserState)


def _has(user: UserState, wanted: AccessKey) -> bool:
    return any(key.id == wanted.id and key.digest == wanted.digest for key in user.keys)


def _is_keyed_administrator(name: str, user: UserState) -> bool:
    can_sign_in = not user.suspended_ms and any(not key.expires_ms for key in user.keys)
    # No grant takes a tenant's user outside its tenant.
    return can_sign_in and ADMINISTRATOR in user.grants and not tenant_subject(name)


def _keyed_administrators(draft: Draft) -> list[str]:
    return [name for name, user in users(draft).items() if _is_keyed_administrator(name, user)]


def _promoted(user: UserState | None) -> UserState:
    user = user or UserState()
    return replace(user, grants=tuple(sorted({*user.grants, ADMINISTRATOR})), suspended_ms=0)


def _add_key(draft: Draft, name: str, user: UserState, key: AccessKey, *, is_limited: bool = True) -> Done | Rejection:
    if not _has(user, key):
        if draft.get(keys.key_id_key(key.id), Mark) is not None:
            return Rejection.KEY_EXISTS
        if len(user.keys) >= KEYS_MAX:
            now_ms = jumps.certain_ms(draft, draft.stamped_ms)
            user = replace(user, keys=tuple(each for each in user.keys if not 0 < each.expires_ms <= now_ms))
        if len(user.keys) >= KEYS_MAX:
            return Rejection.TOO_MANY_KEYS
        # Stored data: older entries give a user no id.
        if not user.created_ms and versioning.known(draft) >= ACCOUNTING_VERSION:
            user = replace(user, id=draft.index)
        added = replace(key, created_ms=draft.stamped_ms)
        user = replace(user, keys=(*user.keys, added), created_ms=user.created_ms or draft.stamped_ms)
    return _store(draft, name, user, is_limited=is_limited)


def _store(draft: Draft, name: str, user: UserState, *, is_limited: bool = True) -> Done | Rejection:
    """Replace a user's record, or delete it if `user` is empty."""
    known, access = _user(draft, name) or UserState(), state(draft)
    if user == known:
        return Done()
    added = (user != UserState()) - (known != UserState())
    if added > 0 and is_limited and (access.user_count >= USERS_MAX or is_full(draft, name)):
        return Rejection.TOO_MANY_USERS
    is_demoted = _is_keyed_administrator(name, known) and not _is_keyed_administrator(name, user)
    if is_demoted and access.mode != AuthMode.OFF and _keyed_administrators(draft) == [name]:
        return Rejection.LAST_ADMINISTRATOR
    if added > 0 and is_limited and isinstance(result := give_defaults(draft, name), Rejection):
        return result
    if added < 0:
        drop_quotas(draft, name, only_defaults=True)
    for key in known.keys:
        draft.delete(keys.key_id_key(key.id))
    for key in user.keys:
        draft.put(keys.key_id_key(key.id), MARK)
    if user == UserState():
        draft.delete(keys.user_key(name))
    else:
        draft.put(keys.user_key(name), user)
    draft.put(keys.ACCESS, replace(access, user_count=access.user_count + added))
    touch(draft)
    return Done()
