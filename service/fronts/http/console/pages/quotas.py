"""Tenants, and the quotas of tenants and users."""

from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from tallymq._base.formats import size_text
from tallymq._shared.impacts import Impact
from tallymq._shared.slips import slips_of
from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.access.policy import tenant_of
from tallymq.service.core.errors import Error, ignoring
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.settings import (
    BYTE_RATE_LIMIT,
    COUNT_LIMIT,
    RATE_LIMIT,
    SIZE_LIMIT,
    Setting,
    SettingsForm,
)
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, invalid, url

QUOTAS = {
    "messages_per_second": "Messages/s",
    "bytes_per_second": "Bytes/s",
    "stored_bytes": "Stored",
    "topics": "Topics",
    "connections": "Connections",
    "in_doubt": "In doubt",
    "groups": "Groups",
}
_KINDS = {"messages_per_second": RATE_LIMIT, "bytes_per_second": BYTE_RATE_LIMIT, "stored_bytes": SIZE_LIMIT}


class Usage(NamedTuple):
    """One quota of an account. `limit` is empty, and `share` 0, if there is none."""

    label: str
    used: str
    limit: str
    share: float


def _text(name: str, number: int) -> str:
    return size_text(number) if "bytes" in name else f"{number:,}"


def usage_of(account: pb.Account, names: Iterable[str] = QUOTAS) -> list[Usage]:
    """Return an account's usage and limit for some of `QUOTAS`."""
    found = []
    for name in names:
        label = QUOTAS[name]
        used, limit = getattr(account.usage, name), getattr(account.quotas, name)
        found.append(Usage(label, _text(name, used), _text(name, limit) if limit else "", limit and used / limit))
    return found


def _settings(now: pb.Quotas, names: Iterable[str] = QUOTAS) -> list[Setting]:
    def setting(name: str) -> Setting:
        example = "Such as 10MiB. " if "bytes" in name else ""
        kind = _KINDS.get(name, COUNT_LIMIT)
        return Setting(name, QUOTAS[name], name, kind, getattr(now, name), f"{example}Empty or 0 for no limit.")

    return [*map(setting, names)]


def names_for(kind: str, name: str = "") -> list[str]:
    """Return the quotas that a tenant or user can have. Without a name, return those of its defaults."""
    if kind == "tenant":
        return [*QUOTAS]
    # A user is held to these two by what its tenant has.
    of_tenant = ("stored_bytes", "topics") if name and not tenant_of(name) else ()
    return [each for each in QUOTAS if each not in ("groups", *of_tenant)]


async def _list(visit: Visit) -> View:
    tenants = (await visit.admin.list_tenants(pb.ListTenantsRequest(), visit.principal)).tenants

    async def fetch(after: str, limit: int) -> Sequence[pb.Account]:
        return [each for each in tenants if each.name > after][:limit]

    page, after = await named_page(visit, fetch)
    rows = [(each.name, usage_of(each)) for each in page]
    return View("quotas.html", {"rows": rows, "after": after, "labels": QUOTAS.values()})


async def _get_tenant(visit: Visit) -> pb.GetTenantReply:
    return await visit.admin.get_tenant(pb.GetTenantRequest(name=visit.text("name")), visit.principal)


async def _show(visit: Visit) -> View:
    reply, first = await _get_tenant(visit), visit.number("first")
    rows = [(each.name, usage_of(each)) for each in reply.users[first : first + ROWS]]
    shown = {"usage": usage_of(reply.tenant), "rows": rows, "labels": QUOTAS.values(), "end": first + ROWS}
    return View("tenant.html", {"reply": reply, "name": reply.tenant.name, "first": first, **shown})


_BEYOND = "Beyond a quota, callers get the error QUOTA_EXCEEDED. A lower quota deletes nothing."


async def _defaults(kind: str, visit: Visit) -> pb.Quotas:
    return (await visit.admin.get_default_quotas(pb.GetDefaultQuotasRequest(kind=kind), visit.principal)).quotas


async def _defaults_form(kind: str, back: str, visit: Visit) -> SettingsForm:
    settings = _settings(await _defaults(kind, visit), names_for(kind))
    return SettingsForm(visit, f"Quotas of new {kind}s", url(back), settings)


async def _ask_defaults(kind: str, back: str, visit: Visit) -> Prompt | Done:
    form = await _defaults_form(kind, back, visit)
    if not visit.text("preview"):
        return form.first_step()
    remarks = [f"Each new {kind} gets these quotas. Existing {kind}s keep theirs."]
    return form.second_step(remarks, slips_of(f"Each new {kind}", form.changes(), labels=QUOTAS))


async def _change_defaults(kind: str, back: str, visit: Visit) -> Done:
    changes = (await _defaults_form(kind, back, visit)).changes()
    request = pb.UpdateDefaultQuotasRequest(kind=kind, quotas=pb.Quotas(**changes))
    await visit.admin.update_default_quotas(request, visit.principal)
    return Done(url(back), "The default quotas are stored.")


async def _creation_form(visit: Visit) -> SettingsForm:
    return SettingsForm(visit, "Create a tenant", url("quotas"), _settings(await _defaults("tenant", visit)))


async def _ask_create(visit: Visit) -> Prompt:
    form = await _creation_form(visit)
    plan = ["The tenant owns the topics, groups and users whose names begin with its name and a slash.", _BEYOND]
    fields = [Field("name", "Name", required=True), *(each.input for each in form.settings)]
    return Prompt(form.title, "Create tenant", form.back, plan, fields, form.shown, impact=Impact(form.shown))


async def _create(visit: Visit) -> Done:
    changes = (await _creation_form(visit)).changes()
    # CreateTenant succeeds for an existing tenant, and leaves its quotas as they are.
    with ignoring(Error.UNKNOWN_TENANT):
        raise invalid(f"Tenant {(await _get_tenant(visit)).tenant.name} exists already, and was not changed.")
    request = pb.CreateTenantRequest(name=visit.text("name"), quotas=pb.Quotas(**changes))
    tenant = (await visit.admin.create_tenant(request, visit.principal)).tenant
    address = url("tenant", name=tenant.name)
    if any(getattr(tenant.quotas, name) != value for name, value in changes.items()):
        return Done(address, f"Tenant {tenant.name} exists already with other quotas, and was not changed.", "warn")
    slips = slips_of("Warning", changes, tenant.usage, QUOTAS)
    return Done(address, " ".join([f"Tenant {tenant.name} is ready.", *slips]), "warn" if slips else "good")


async def _account(kind: str, visit: Visit) -> pb.Account:
    if kind == "tenant":
        return (await _get_tenant(visit)).tenant
    request = pb.GetUserQuotasRequest(name=visit.text("name"))
    return (await visit.admin.get_user_quotas(request, visit.principal)).user


def _change_form(kind: str, visit: Visit, account: pb.Account) -> SettingsForm:
    settings = _settings(account.quotas, names_for(kind, account.name))
    return SettingsForm(visit, f"Quotas of {account.name}", url(kind, name=account.name), settings)


async def _ask_change(kind: str, visit: Visit) -> Prompt | Done:
    account = await _account(kind, visit)
    form = _change_form(kind, visit, account)
    if not visit.text("preview"):
        return form.first_step()
    subject = f"{kind.capitalize()} {account.name}"
    return form.second_step([_BEYOND], slips_of(subject, form.changes(), account.usage, QUOTAS))


async def _change(kind: str, visit: Visit) -> Done:
    form = _change_form(kind, visit, await _account(kind, visit))
    name, quotas = visit.text("name"), pb.Quotas(**form.changes())
    if kind == "tenant":
        await visit.admin.update_tenant(pb.UpdateTenantRequest(name=name, quotas=quotas), visit.principal)
    else:
        await visit.admin.update_user_quotas(pb.UpdateUserQuotasRequest(name=name, quotas=quotas), visit.principal)
    return Done(form.back, "The quotas are stored.")


async def _ask_delete(visit: Visit) -> Prompt:
    name = (await _get_tenant(visit)).tenant.name
    plan = [
        "The tenant and its quotas are deleted for good. That is rejected while it has topics, groups, users or grants."
    ]
    back, hidden = url("tenant", name=name), {"name": name}
    return Prompt(f"Delete {name}", "Delete tenant", back, plan, hidden=hidden, is_destructive=True)


async def _delete(visit: Visit) -> Done:
    await visit.admin.delete_tenant(pb.DeleteTenantRequest(name=visit.text("name")), visit.principal)
    return Done(url("quotas"), f"Tenant {visit.text('name')} is deleted.")


ROUTES: tuple[Page | Action, ...] = (
    Page("quotas", "quotas", _list),
    Page("tenant", "quotas", _show),
    Action("tenant/create", "quotas", _ask_create, _create),
    Action("tenant/quotas", "quotas", partial(_ask_change, "tenant"), partial(_change, "tenant")),
    Action("tenant/delete", "quotas", _ask_delete, _delete),
    *(
        Action(f"{kind}/defaults", page, partial(_ask_defaults, kind, page), partial(_change_defaults, kind, page))
        for kind, page in (("tenant", "quotas"), ("user", "users"))
    ),
    Action("user/quotas", "users", partial(_ask_change, "user"), partial(_change, "user")),
)
