"""Tenants, and the quotas of tenants and users."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from tallymq._base.formats import size_text
from tallymq.proto import admin_pb2 as pb
from tallymq.service.fronts.http.console.listing import named_page
from tallymq.service.fronts.http.console.pages.topics import size_or_off
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, url

QUOTAS = {
    "messages_per_second": "Messages/s",
    "bytes_per_second": "Bytes/s",
    "stored_bytes": "Stored",
    "topics": "Topics",
    "connections": "Connections",
    "in_doubt": "In doubt",
    "groups": "Groups",
}


class Usage(NamedTuple):
    """One quota of an account. `limit` is empty, and `share` 0, if there is none."""

    label: str
    used: str
    limit: str
    share: float


def _text(name: str, number: int) -> str:
    return size_text(number) if "bytes" in name else f"{number:,}"


def usage_of(account: pb.Account) -> list[Usage]:
    """Return an account's usage and limit for each of `QUOTAS`."""
    found = []
    for name, label in QUOTAS.items():
        used, limit = getattr(account.usage, name), getattr(account.quotas, name)
        found.append(Usage(label, _text(name, used), _text(name, limit) if limit else "", limit and used / limit))
    return found


def _fields(now: pb.Quotas) -> list[Field]:
    texts = {name: _text(name, getattr(now, name)) if getattr(now, name) else "" for name in QUOTAS}
    return [
        Field(name, label, texts[name], "Such as 10MiB." if "bytes" in name else "") for name, label in QUOTAS.items()
    ]


def _changes(visit: Visit, now: pb.Quotas) -> pb.Quotas:
    """Compare the texts, because the form shows rounded values."""
    changed = [each.name for each in _fields(now) if visit.text(each.name) != each.value]
    return pb.Quotas(
        **{name: visit.parsed(name, size_or_off, 0) if "bytes" in name else visit.number(name) for name in changed}
    )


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


_EMPTY = "An empty quota means no limit. Beyond a quota, callers get the error QUOTA_EXCEEDED."


async def _defaults(kind: str, visit: Visit) -> pb.Quotas:
    return (await visit.admin.get_default_quotas(pb.GetDefaultQuotasRequest(kind=kind), visit.principal)).quotas


async def _ask_defaults(kind: str, back: str, visit: Visit) -> Prompt:
    plan = [f"Each new {kind} gets these quotas. Existing {kind}s keep theirs.", _EMPTY]
    return Prompt(f"Quotas of new {kind}s", "Apply", url(back), plan, _fields(await _defaults(kind, visit)))


async def _change_defaults(kind: str, back: str, visit: Visit) -> Done:
    request = pb.UpdateDefaultQuotasRequest(kind=kind, quotas=_changes(visit, await _defaults(kind, visit)))
    await visit.admin.update_default_quotas(request, visit.principal)
    return Done(url(back), "The default quotas are stored.")


async def _ask_create(visit: Visit) -> Prompt:
    plan = ["The tenant owns the topics, groups and users whose names begin with its name and a slash.", _EMPTY]
    fields = [Field("name", "Name", required=True), *_fields(await _defaults("tenant", visit))]
    return Prompt("Create a tenant", "Create tenant", url("quotas"), plan, fields)


async def _create(visit: Visit) -> Done:
    request = pb.CreateTenantRequest(name=visit.text("name"), quotas=_changes(visit, await _defaults("tenant", visit)))
    await visit.admin.create_tenant(request, visit.principal)
    return Done(url("tenant", name=request.name), f"Tenant {request.name} is ready.")


async def _quotas_of(kind: str, visit: Visit) -> pb.Quotas:
    if kind == "tenant":
        return (await _get_tenant(visit)).tenant.quotas
    request = pb.GetUserQuotasRequest(name=visit.text("name"))
    return (await visit.admin.get_user_quotas(request, visit.principal)).user.quotas


async def _ask_change(kind: str, visit: Visit) -> Prompt:
    name, fields = visit.text("name"), _fields(await _quotas_of(kind, visit))
    return Prompt(f"Quotas of {name}", "Apply", url(kind, name=name), [_EMPTY], fields, {"name": name})


async def _change(kind: str, visit: Visit) -> Done:
    name, changes = visit.text("name"), _changes(visit, await _quotas_of(kind, visit))
    if changes.ListFields() and kind == "tenant":
        await visit.admin.update_tenant(pb.UpdateTenantRequest(name=name, quotas=changes), visit.principal)
    elif changes.ListFields():
        await visit.admin.update_user_quotas(pb.UpdateUserQuotasRequest(name=name, quotas=changes), visit.principal)
    return Done(url(kind, name=name), "The quotas are stored.")


async def _ask_delete(visit: Visit) -> Prompt:
    name = (await _get_tenant(visit)).tenant.name
    plan = ["The tenant and its quotas are deleted. That is rejected while it has topics, groups, users or grants."]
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
