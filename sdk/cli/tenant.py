"""`tallymq tenant`: create, update, list, show, delete, usage, defaults. Also a user's quotas."""

from collections.abc import Callable
from typing import Literal, NamedTuple, Unpack

import click

from tallymq._base.formats import size_text
from tallymq.admin import Account, QuotaChanges, Quotas
from tallymq.cli.command import Command, Group, Run, delete_each, names_to_delete, parameters, pass_run
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.slips import warn_of_slips
from tallymq.cli.values import byte_rate, count, rate, size, valid_text

_OFF = ("off", "none")


def _count(text: str) -> int:
    return 0 if text.strip().lower() in _OFF else count(text)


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
    _Quota("stored_bytes", "--max-stored", "SIZE", _size, "STORED", size_text, "All that the tenant stores"),
    _Quota("topics", "--max-topics", "N", _count, "TOPICS", _number, "The tenant's topics"),
    _Quota("connections", "--max-connections", "N", _count, "CONNECTIONS", _number, "Connections per node or gateway"),
    _Quota("in_doubt", "--max-in-doubt", "N", _count, "IN DOUBT", _number, "Undecided half messages"),
    _Quota("groups", "--max-groups", "N", _count, "GROUPS", _number, "Consumer groups, for a tenant only"),
)
QUOTA_COLUMNS = (Column("NAME", "name"), *(Column(each.title, each.field, each.show, right=True) for each in _QUOTAS))
USAGE_COLUMNS = (Column("NAME", "name"), *(Column(each.title, each.field, right=True) for each in _QUOTAS))


_quota_options = parameters(
    *(
        click.option(each.option, each.field, type=each.parse, metavar=each.metavar, help=f"{each.help}, or `off`.")
        for each in _QUOTAS
    )
)


def _limits(quotas: Quotas) -> Item:
    return {field: limit or None for field, limit in item_of(quotas).items()}


def quota_item(account: Account) -> Item:
    """Return the quotas of a tenant or user as `-o json` prints them."""
    return {"name": account.name, **_limits(account.quotas)}


def usage_item(account: Account) -> Item:
    """Return the usage of a tenant or user as `-o json` prints it."""
    return {"name": account.name, "usage": item_of(account.usage), "quotas": _limits(account.quotas)}


def _usage_row(account: Account) -> Item:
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
def create(run: Run, /, name: str, **quotas: Unpack[QuotaChanges]) -> None:
    """Create the tenant NAME. An existing tenant is not changed, so the command can be repeated.

    To give it an administrator, run `tallymq user create NAME/admin`, then
    `tallymq acl grant NAME/admin --role admin --tenant NAME`.
    """
    found = run.writer.create_tenant(name, **quotas)
    if any(value is not None and value != getattr(found.quotas, field) for field, value in quotas.items()):
        run.printer.say(f"Tenant {found.name} already exists with other quotas. `tallymq tenant update` changes them.")
    else:
        warn_of_slips(run.printer, f"Tenant {found.name}", quotas, found.usage)
    run.printer.one(quota_item(found), QUOTA_COLUMNS)


@tenant.command(examples=("tallymq tenant update acme --max-byte-rate 10MB --max-topics off",))
@click.argument("name", type=valid_text)
@_quota_options
@pass_run
def update(run: Run, /, name: str, **quotas: Unpack[QuotaChanges]) -> None:
    """Change the quotas of the tenant NAME that are given, and keep the others. A lower quota deletes nothing."""
    if all(value is None for value in quotas.values()):
        raise click.UsageError("Give a quota to change.")
    found = run.writer.update_tenant(name, **quotas)
    warn_of_slips(run.printer, f"Tenant {found.name}", quotas, found.usage)
    run.printer.one(quota_item(found), QUOTA_COLUMNS)


@tenant.command("list", examples=("tallymq tenant list",))
@pass_run
def list_(run: Run) -> None:
    """List the tenants with their quotas."""
    run.printer.list([*map(quota_item, run.reader.list_tenants())], QUOTA_COLUMNS, "No tenants.")


@tenant.command(examples=("tallymq tenant show acme",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the quotas and administrators of the tenant NAME, and its users that have quotas."""
    reply = run.reader.describe_tenant(name)
    users = [quota_item(each) for each in reply.users]
    item = {**quota_item(reply.tenant), "administrators": [*reply.administrators], "users": users}
    run.printer.one(item, (*QUOTA_COLUMNS, Column("ADMINISTRATORS", "administrators")))
    run.printer.section(users, QUOTA_COLUMNS)


@tenant.command(examples=("tallymq tenant usage", "tallymq tenant usage acme -o json"))
@click.argument("name", type=valid_text, required=False)
@pass_run
def usage(run: Run, name: str | None) -> None:
    """Show what all tenants use, or the tenant NAME and its users that have quotas. It is about two seconds old."""
    if name is None:
        accounts = run.reader.list_tenants()
    else:
        reply = run.reader.describe_tenant(name)
        accounts = [reply.tenant, *reply.users]
    row_of = usage_item if run.printer.for_programs else _usage_row
    run.printer.list([*map(row_of, accounts)], USAGE_COLUMNS, "No tenants.")


@tenant.command(examples=("tallymq tenant delete acme --yes",))
@names_to_delete
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete tenants and their quotas. First delete their topics, groups, webhooks, mirrors, users and grants."""
    delete_each(run, names, lambda name: run.writer.delete_tenant(name), "Delete {}?", yes=yes)


@click.command(
    "quota", cls=Command, examples=("tallymq user quota acme/importer --max-rate 500", "tallymq user quota alice")
)
@click.argument("name", type=valid_text)
@_quota_options
@pass_run
def user_quota(run: Run, /, name: str, **quotas: Unpack[QuotaChanges]) -> None:
    """Change the quotas of the user NAME that are given, and show its usage. Its tenant's quotas apply too.

    With --max-stored or --max-topics, the user is stopped once its tenant has that much.
    """
    is_change = any(value is not None for value in quotas.values())
    found = run.writer.update_user_quotas(name, **quotas) if is_change else run.reader.describe_user_quotas(name)
    warn_of_slips(run.printer, f"User {name}", quotas, found.usage)
    run.printer.one(usage_item(found) if run.printer.for_programs else _usage_row(found), USAGE_COLUMNS)


def _defaults_command(kind: Literal["tenant", "user"]) -> click.Command:
    @click.command(
        "defaults",
        cls=Command,
        examples=(f"tallymq {kind} defaults --max-rate 1000 --max-connections 100", f"tallymq {kind} defaults"),
        help=f"Change the given quotas that each new {kind} gets, and show them all. Existing {kind}s keep theirs.",
    )
    @_quota_options
    @pass_run
    def defaults(run: Run, /, **quotas: Unpack[QuotaChanges]) -> None:
        is_change = any(value is not None for value in quotas.values())
        found = (
            run.writer.update_default_quotas(kind, **quotas) if is_change else run.reader.describe_default_quotas(kind)
        )
        warn_of_slips(run.printer, f"Each new {kind}", quotas)
        run.printer.one(_limits(found), QUOTA_COLUMNS[1:])

    return defaults


tenant.add_command(_defaults_command("tenant"))
user_defaults = _defaults_command("user")
