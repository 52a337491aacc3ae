"""Users, with their access keys and grants."""

from collections.abc import Sequence
from functools import partial

from tallymq._base.formats import counted
from tallymq._shared.deletions import Deletion
from tallymq._shared.impacts import Impact
from tallymq._shared.slips import futile_grant
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.proto.broker_logic.validation import TIME_MS_MAX
from tallymq.proto.parsing import duration
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.errors import Error, ignoring
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.pages.quotas import names_for, usage_of
from tallymq.service.fronts.http.console.visit import (
    Action,
    Done,
    Field,
    Page,
    Prompt,
    View,
    Visit,
    deletion_prompt,
    invalid,
    url,
)
from tallymq.txn.metadata.access import KEYS_MAX

USERS_AT_ONCE = 100
_PERMISSIONS = {
    "describe": "describe: see settings and figures",
    "publish": "publish: send messages to topics",
    "consume": "consume: receive and read messages",
    "decide": "decide: run a producer group's transactions",
    "administer": "administer: create, change and delete",
}
_KINDS = {
    kind: kind.replace("_", " ") for kind in ("topic", "consumer_group", "producer_group", "tenant", "cluster")
} | {"mqtt_topic": "MQTT topic"}
_EXPIRY = Field("expires_after", "Key expires after", help="Such as 90d. Empty for never.")


async def _list(visit: Visit) -> View:
    async def fetch(after: str, limit: int) -> Sequence[pb.User]:
        return (await visit.admin.list_users(pb.ListUsersRequest(after=after, limit=limit), visit.principal)).users

    status = await visit.admin.get_auth_status(pb.GetAuthStatusRequest(), visit.principal)
    manages = visit.may("manage_access", "user", "?")
    users, after = await named_page(visit, fetch, USERS_AT_ONCE) if manages else ([], "")
    return View("users.html", {"status": status, "users": users, "after": after, "manages": manages})


async def _get(visit: Visit) -> pb.User:
    return (await visit.admin.get_user(pb.GetUserRequest(name=visit.text("name")), visit.principal)).user


async def _show(visit: Visit) -> View:
    user = await _get(visit)
    account = (await visit.admin.get_user_quotas(pb.GetUserQuotasRequest(name=user.name), visit.principal)).user
    return View("user.html", {"user": user, "usage": usage_of(account, names_for("user", user.name))})


def _address(visit: Visit) -> str:
    return url("user", name=visit.text("name"))


async def _ask_create(_visit: Visit) -> Prompt:
    field = Field("name", "Name", help="A tenant's users are named TENANT/NAME.", required=True)
    plan = ["The user gets an access key, which is shown once, and no grants yet."]
    return Prompt("Create a user", "Create user", url("users"), plan, [field, _EXPIRY])


async def _ask_add_key(visit: Visit) -> Prompt | Done:
    user = await _get(visit)
    name, key_ids = user.name, [each.key_id for each in user.keys]
    if len(key_ids) >= KEYS_MAX:
        return Done(_address(visit), f"No key was added: {name} has {KEYS_MAX} already. Delete one first.", "warn")
    plan = ["The new key is shown once. To rotate keys, move the programs to it and then delete the old one."]
    # A form that has made its key no longer has its basis, so a reload makes no other, even on another server.
    return Prompt(
        f"Add a key for {name}", "Add key", _address(visit), plan, [_EXPIRY], {"name": name}, impact=Impact(key_ids)
    )


async def _missing_tenant(visit: Visit, user: str) -> str:
    """Return the tenant that a user's name begins with, if there is no such tenant, and otherwise ""."""
    tenant = tenant_of(user)
    if not tenant or not visit.may("describe", "tenant", tenant):
        return ""
    with ignoring(Error.UNKNOWN_TENANT):
        await visit.admin.get_tenant(pb.GetTenantRequest(name=tenant), visit.principal)
        return ""
    return tenant


async def _make_key(is_new_user: bool, visit: Visit) -> View:
    name, (key_id, secret) = visit.text("name"), generate_key()
    fields = {"name": name, "key_id": key_id, "secret_sha256": digest_of(secret).hex()}
    after_ms = visit.parsed("expires_after", duration, None)
    expires_ms = 0 if after_ms is None else min(visit.core.forwarding.directory.clock_ms() + after_ms, TIME_MS_MAX)
    missing_tenant = await _missing_tenant(visit, name) if is_new_user else ""
    if is_new_user:
        await visit.admin.create_user(pb.CreateUserRequest(expires_time_ms=expires_ms, **fields), visit.principal)
    else:
        await visit.admin.add_user_key(pb.AddUserKeyRequest(expires_time_ms=expires_ms, **fields), visit.principal)
    return View("new_key.html", {"name": name, "key": f"{key_id}:{secret}", "missing_tenant": missing_tenant})


async def _ask_delete_key(visit: Visit) -> Prompt | Done:
    user, key_id = await _get(visit), visit.text("key")
    if not any(each.key_id == key_id for each in user.keys):
        return Done(_address(visit), f"Nothing was changed: {user.name} has no key {key_id}.", "warn")
    plan = [
        f"Programs that use the key {key_id} of {user.name} are rejected at once, and their streams end.",
        "The key cannot be restored.",
    ]
    if key_id == visit.principal.credential:
        plan.append("You are signed in with this key, and will be signed out.")
    hidden = visit.kept("name", "key")
    return Prompt("Delete an access key", "Delete key", _address(visit), plan, hidden=hidden, is_destructive=True)


async def _delete_key(visit: Visit) -> Done:
    request = pb.DeleteUserKeyRequest(name=visit.text("name"), key_id=visit.text("key"))
    await visit.admin.delete_user_key(request, visit.principal)
    return Done(_address(visit), f"Key {request.key_id} is deleted.")


def _grant(visit: Visit) -> pb.Grant:
    return pb.Grant(**visit.kept("permission", "kind", "pattern"))


async def _ask_grant(visit: Visit) -> Prompt:
    name = (await _get(visit)).name
    kinds = {kind: label for kind, label in _KINDS.items() if kind != "cluster" or visit.may("manage_access")}
    fields = (
        Field("permission", "Permission", choices=_PERMISSIONS),
        Field("kind", "On", choices=kinds),
        Field(
            "pattern",
            "Name or pattern",
            help="Such as orders, orders.* or, for MQTT, devices/${client_id}/#. Empty for the cluster.",
        ),
    )
    return Prompt(f"Grant {name} a permission", "Grant", _address(visit), fields=fields, hidden={"name": name})


async def _add_grant(visit: Visit) -> Done:
    name, grant = visit.text("name"), _grant(visit)
    if not grant.pattern and grant.kind != "cluster":
        raise invalid("Name or pattern: fill it in. Only a grant on the cluster takes none.")
    if grant.pattern and (futile := futile_grant(name, grant.kind, grant.pattern)):
        raise invalid(futile)
    status = await visit.admin.get_auth_status(pb.GetAuthStatusRequest(), visit.principal)
    user = (await visit.admin.add_grants(pb.AddGrantsRequest(name=name, grants=[grant]), visit.principal)).user
    if user.suspended_time_ms:
        return Done(_address(visit), "The grant is stored, but allows nothing while the user is suspended.", "warn")
    if status.mode != pb.AUTH_MODE_ENFORCING:
        return Done(_address(visit), "The grant is stored. Authorization is not enforced yet.")
    return Done(_address(visit), "The grant is in force.")


async def _ask_revoke(visit: Visit) -> Prompt | Done:
    user, grant = await _get(visit), _grant(visit)
    name = user.name
    if grant not in user.grants:
        return Done(_address(visit), f"Nothing was changed: {name} has no such grant.", "warn")
    resource = f"{grant.kind.replace('_', ' ')} {grant.pattern}".strip()
    plan = [f"{name} loses the grant to {grant.permission} on {resource}. Streams that no other grant allows end."]
    hidden = visit.kept("name", "permission", "kind", "pattern")
    return Prompt("Revoke a grant", "Revoke", _address(visit), plan, hidden=hidden, is_destructive=True)


async def _revoke(visit: Visit) -> Done:
    request = pb.RemoveGrantsRequest(name=visit.text("name"), grants=[_grant(visit)])
    user = (await visit.admin.remove_grants(request, visit.principal)).user
    # A principal with neither keys nor grants no longer exists.
    return Done(
        _address(visit) if user.keys or user.grants or user.suspended_time_ms else url("users"), "The grant is revoked."
    )


async def _ask_suspend(visit: Visit) -> Prompt:
    name = (await _get(visit)).name
    plan = [f"Every call of {name} is rejected, and its connections, webhooks and mirrors stop. Nothing is deleted."]
    if name == visit.principal.name:
        plan.append("You are signed in as this user, and will be signed out.")
    return Prompt(f"Suspend {name}", "Suspend", _address(visit), plan, hidden={"name": name}, is_destructive=True)


async def _suspend(visit: Visit) -> Done:
    await visit.admin.suspend_user(pb.SuspendUserRequest(name=visit.text("name")), visit.principal)
    return Done(_address(visit), "The user is suspended.")


async def _ask_resume(visit: Visit) -> Prompt | Done:
    user = await _get(visit)
    name = user.name
    if not user.suspended_time_ms:
        return Done(_address(visit), f"Nothing was changed: {name} is not suspended.", "warn")
    plan = [f"The keys and grants of {name} work again, and its webhooks and mirrors continue."]
    return Prompt(f"Resume {name}", "Resume", _address(visit), plan, hidden={"name": name})


async def _resume(visit: Visit) -> Done:
    await visit.admin.resume_user(pb.ResumeUserRequest(name=visit.text("name")), visit.principal)
    return Done(_address(visit), "The user is active.")


async def _ask_delete(visit: Visit) -> Prompt:
    user = await _get(visit)
    plan = [
        f"{counted(len(user.keys), 'access key')} and {counted(len(user.grants), 'grant')} will be deleted for good.",
        "Programs that use them are rejected at once, and the user's webhooks and mirrors stop.",
    ]
    deletion = Deletion(plan, Impact((user.created_time_ms, plan)))
    return deletion_prompt(visit, "user", user.name, _address(visit), deletion)


async def _delete(visit: Visit) -> Done:
    name = visit.text("name")
    visit.confirm_name(name)
    await visit.admin.delete_user(pb.DeleteUserRequest(name=name), visit.principal)
    return Done(url("users"), f"User {name} is deleted.")


ROUTES: tuple[Page | Action, ...] = (
    Page("users", "users", _list),
    Page("user", "users", _show),
    Action("user/create", "users", _ask_create, partial(_make_key, True)),
    Action("user/add-key", "users", _ask_add_key, partial(_make_key, False)),
    Action("user/delete-key", "users", _ask_delete_key, _delete_key),
    Action("user/grant", "users", _ask_grant, _add_grant),
    Action("user/revoke", "users", _ask_revoke, _revoke),
    Action("user/suspend", "users", _ask_suspend, _suspend),
    Action("user/resume", "users", _ask_resume, _resume),
    Action("user/delete", "users", _ask_delete, _delete),
)
