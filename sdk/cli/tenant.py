"""`tallymq tenant`: create, update, list, show, delete, usage. Also `tallymq user quota`."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeVar

import click

from tallymq._base.formats import size_text
from tallymq.cli.command import Command, Group, Run, confirm, delete_each, pass_run
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import byte_rate, rate, size, valid_text
from tallymq.proto import admin_pb2 as admin

_Function = TypeVar("_Function", bound=Callable[..., None])
_OFF = ("off", "none")


def _count(text: str) -> int:
    plain = text.strip().lower()
    if plain not in _OFF and not re.fullmatch(r"[0-9]{1,12}|[0-9]{1,3}([,_][0-9]{3}){1,3}", plain):
        raise click.BadParameter(f"{text!r} is not a whole number, or `off`.")
    return 0 if plain in _OFF else int(plain.replace(",", ""))


def _size(text: str) -> int:
    return 0 if text.strip().lower() in _OFF else size(text)


def _byte_rate(text: str) -> int:
    return 0 if text.strip().lower().removesuffix("/s").strip() in _OFF else byte_rate(text)


class _Quota(NamedTuple):
    field: str
    option: str
    metavar: str
    parse: Callable[[str], int]
    title: str
    text: Callable[[int], str]
    help: str

    def show(self, value: object) -> str:
        return self.text(value) if isinstance(value, int) else "no limit"


_number = "{:,}".format
_QUOTAS = (
    _Quota("messages_per_second", "--max-rate", "N", rate, "MESSAGES/S", _number, "New messages per second"),
    _Quota("bytes_per_second", "--max-byte-rate", "SIZE", _byte_rate, "BYTES/S", size_text, "New bytes per second"),
    _Quota("stored_bytes", "--max-stored", "SIZE", _size, "STORED", size_text, "Size of the tenant's messages"),
    _Quota("topics", "--max-topics", "N", _count, "TOPICS", _number, "The tenant's topics"),
    _Quota("connections", "--max-connections", "N", _count, "CONNECTIONS", _number, "Connections per node or gateway"),
    _Quota("in_doubt", "--max-in-doubt", "N", _count, "IN DOUBT", _number, "Undecided half messages"),
)
QUOTA_COLUMNS = (Column("NAME", "name"), *(Column(each.title, each.field, each.show, right=True) for each in _QUOTAS))
USAGE_COLUMNS = (Column("NAME", "name"), *(Column(each.title, each.field, right=True) for each in _QUOTAS))


def _quota_options(function: _Function) -> _Function:
    for each in reversed(_QUOTAS):
        add = click.option(
            each.option, each.field, type=each.parse, metavar=each.metavar, help=f"{each.help}, or `off`."
        )
        function = add(function)
    return function


def quota_item(account: admin.Account) -> Item:
    """Return the quotas of a tenant or user as `-o json` prints them."""
    return {"name": account.name, **{each.field: getattr(account.quotas, each.field) or None for each in _QUOTAS}}


def usage_item(account: admin.Account) -> Item:
    """Return the usage of a tenant or user as `-o json` prints it."""
    return {
        "name": account.name,
        "usage": {each.field: getattr(account.usage, each.field) for each in _QUOTAS},
        "quotas": {each.field: getattr(account.quotas, each.field) or None for each in _QUOTAS},
    }


def _usage_row(account: admin.Account) -> Item:
    row: dict[str, object] = {"name": account.name}
    for each in _QUOTAS:
        used, limit = getattr(account.usage, each.field), getattr(account.quotas, each.field)
        row[each.field] = each.text(used) + (f" of {each.text(limit)}" if limit else "")
    return row


tenant = Group("tenant", help="Tenants: each owns the names under NAME/, and has its own users and quotas.")


@tenant.command(examples=("tallymq tenant create acme --max-rate 5000 --max-stored 50GiB --max-topics 100",))
@click.argument("name", type=valid_text)
@_quota_options
@pass_run
def create(run: Run, /, name: str, **quotas: int | None) -> None:
    """Create the tenant NAME. An existing tenant is not changed, so the command can be repeated.

    To give it an administrator, run `tallymq user create NAME/admin`, then
    `tallymq acl grant NAME/admin --role admin --tenant NAME`.
    """
    request = admin.CreateTenantRequest(name=name, quotas=admin.Quotas(**quotas))
    found = run.write(lambda stubs: stubs.admin.CreateTenant, request).tenant
    if any(value is not None and value != getattr(found.quotas, field) for field, value in quotas.items()):
        run.printer.say(f"Tenant {found.name} already exists with other quotas. `tallymq tenant update` changes them.")
    run.printer.one(quota_item(found), QUOTA_COLUMNS)


@tenant.command(examples=("tallymq tenant update acme --max-byte-rate 10MB --max-topics off",))
@click.argument("name", type=valid_text)
@_quota_options
@pass_run
def update(run: Run, /, name: str, **quotas: int | None) -> None:
    """Change the quotas of the tenant NAME that are given, and keep the others. A lower quota deletes nothing."""
    request = admin.UpdateTenantRequest(name=name, quotas=admin.Quotas(**quotas))
    if not request.quotas.ListFields():
        raise click.UsageError("Give a quota to change.")
    run.printer.one(quota_item(run.write(lambda stubs: stubs.admin.UpdateTenant, request).tenant), QUOTA_COLUMNS)


@tenant.command("list", examples=("tallymq tenant list",))
@pass_run
def list_(run: Run) -> None:
    """List the tenants with their quotas."""
    tenants = run.read(lambda stubs: stubs.admin.ListTenants, admin.ListTenantsRequest()).tenants
    run.printer.list([quota_item(each) for each in tenants], QUOTA_COLUMNS, "No tenants.")


@tenant.command(examples=("tallymq tenant show acme",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the quotas and administrators of the tenant NAME, and its users that have quotas."""
    reply = run.read(lambda stubs: stubs.admin.GetTenant, admin.GetTenantRequest(name=name))
    users = [quota_item(each) for each in reply.users]
    item = {**quota_item(reply.tenant), "administrators": [*reply.administrators], "users": users}
    run.printer.one(item, (*QUOTA_COLUMNS, Column("ADMINISTRATORS", "administrators")))
    if users and not run.printer.for_programs:
        run.printer.heading("")
        run.printer.table(users, QUOTA_COLUMNS)


@tenant.command(examples=("tallymq tenant usage", "tallymq tenant usage acme -o json"))
@click.argument("name", type=valid_text, required=False)
@pass_run
def usage(run: Run, name: str | None) -> None:
    """Show what all tenants use, or the tenant NAME and its users that have quotas. It is about two seconds old."""
    accounts: Sequence[admin.Account]
    if name is None:
        accounts = run.read(lambda stubs: stubs.admin.ListTenants, admin.ListTenantsRequest()).tenants
    else:
        reply = run.read(lambda stubs: stubs.admin.GetTenant, admin.GetTenantRequest(name=name))
        accounts = [reply.tenant, *reply.users]
    item_of = usage_item if run.printer.for_programs else _usage_row
    run.printer.list([item_of(each) for each in accounts], USAGE_COLUMNS, "No tenants.")


@tenant.command(examples=("tallymq tenant delete acme --yes",))
@click.argument("names", type=valid_text, nargs=-1, required=True, metavar="NAME...")
@click.option("--yes", is_flag=True, help="Do not ask.")
@pass_run
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete tenants and their quotas. Their topics, groups, webhooks, users and grants must be deleted first."""
    confirm(f"Delete {', '.join(names)}?", yes=yes)
    delete_each(
        run,
        names,
        lambda name: run.write(lambda stubs: stubs.admin.DeleteTenant, admin.DeleteTenantRequest(name=name)),
    )


@click.command(
    "quota", cls=Command, examples=("tallymq user quota acme/importer --max-rate 500", "tallymq user quota alice")
)
@click.argument("name", type=valid_text)
@_quota_options
@pass_run
def user_quota(run: Run, /, name: str, **quotas: int | None) -> None:
    """Change the quotas of the user NAME that are given, and show its usage. Its tenant's quotas apply too.

    With --max-stored or --max-topics, the user is stopped once its tenant has that much.
    """
    request = admin.UpdateUserQuotasRequest(name=name, quotas=admin.Quotas(**quotas))
    if request.quotas.ListFields():
        found = run.write(lambda stubs: stubs.admin.UpdateUserQuotas, request).user
    else:
        found = run.read(lambda stubs: stubs.admin.GetUserQuotas, admin.GetUserQuotasRequest(name=name)).user
    run.printer.one(usage_item(found) if run.printer.for_programs else _usage_row(found), USAGE_COLUMNS)
