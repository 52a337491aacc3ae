"""`tallymq user`: users and their access keys."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TypedDict

import click

from tallymq._base.formats import time_text
from tallymq.cli.command import Group, Run, confirm, delete_each, pass_run
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import valid_text
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.access_keys import digest_of, generate_key

USERS_PER_PAGE = 100
NEW_KEY_COLUMNS = (Column("User", "name"), Column("Access key", "access_key"))
USER_COLUMNS = (Column("NAME", "name"), Column("KEYS", "key_ids"), Column("GRANTS", "grant_count", right=True))
KEY_COLUMNS = (Column("KEY", "key_id"), Column("CREATED", "created_time"))
GRANT_COLUMNS = (Column("PERMISSION", "permission"), Column("ON", "kind"), Column("NAME", "pattern"))

signing_option = click.option(
    "--signing", is_flag=True, help="Make a key that RocketMQ clients can use too. The nodes need `secrets_key`."
)


class _KeyFields(TypedDict):
    key_id: str
    secret_sha256: str


@dataclass(frozen=True)
class NewKey:
    """An access key that this program generates. Unless it is a signing key, only its secret's digest is sent."""

    pair: tuple[str, str] = field(default_factory=generate_key, repr=False)

    @property
    def fields(self) -> _KeyFields:
        """The key as fields of a request."""
        return {"key_id": self.pair[0], "secret_sha256": digest_of(self.pair[1]).hex()}

    def secret_to_send(self, run: Run, signing: bool) -> str:
        """Return the secret if the key is to sign requests, or else "". Raises Failure without TLS or loopback."""
        if signing:
            run.require_safe_for_credentials()
            run.connection.sends_secrets = True
        return self.pair[1] if signing else ""

    def print(self, run: Run, name: str) -> None:
        """Print the key of this user, in the form that clients take."""
        key_id, secret = self.pair
        item = {"name": name, "key_id": key_id, "secret": secret, "access_key": f"{key_id}:{secret}"}
        run.printer.one(item, NEW_KEY_COLUMNS)
        run.printer.flush()
        run.printer.say("Store the key now: it cannot be shown again. Clients read it from TALLYMQ_CREDENTIAL.")


def grant_item(grant: admin.Grant) -> Item:
    """Return a grant in the shape of `-o json`."""
    return {"permission": grant.permission, "kind": grant.kind, "pattern": grant.pattern}


def every_user(run: Run) -> Iterator[admin.User]:
    """Yield the users that the caller may manage."""
    after = ""
    while True:
        page = run.read(lambda stubs: stubs.admin.ListUsers, admin.ListUsersRequest(after=after)).users
        yield from page
        if len(page) < USERS_PER_PAGE:
            return
        after = page[-1].name


def _print_user(run: Run, found: admin.User) -> None:
    keys = [{"key_id": key.key_id, "created_time": time_text(key.created_time_ms)} for key in found.keys]
    grants = [*map(grant_item, found.grants)]
    created = time_text(found.created_time_ms) if found.created_time_ms else None
    item = {"name": found.name, "created_time": created, "keys": keys, "grants": grants}
    run.printer.one(item, (Column("User", "name"), Column("Created", "created_time")))
    if not run.printer.for_programs:
        for items, columns, empty_text in ((keys, KEY_COLUMNS, "No keys."), (grants, GRANT_COLUMNS, "No grants.")):
            run.printer.heading("")
            run.printer.list(items, columns, empty_text)


@click.group(cls=Group, examples=("tallymq user create billing", "tallymq user add-key billing"))
def user() -> None:
    """Users and their access keys."""


@user.command(examples=("tallymq user create billing", "tallymq user create acme/alice -o json"))
@click.argument("name", type=valid_text)
@signing_option
@pass_run
def create(run: Run, name: str, signing: bool) -> None:
    """Create a user, and print its access key once. `tallymq acl grant` then gives it permissions."""
    key = NewKey()
    request = admin.CreateUserRequest(name=name, secret=key.secret_to_send(run, signing), **key.fields)
    reply = run.write(lambda stubs: stubs.admin.CreateUser, request)
    key.print(run, name)
    if reply.user.grants:
        run.printer.say(f"Grants were made to this name before, and apply to the key: `tallymq acl list {name}`.")


@user.command("list", examples=("tallymq user list",))
@pass_run
def list_users(run: Run) -> None:
    """List the users, and the certificates and token subjects that have grants."""
    items = [
        {"name": each.name, "key_ids": [key.key_id for key in each.keys], "grant_count": len(each.grants)}
        for each in every_user(run)
    ]
    run.printer.list(items, USER_COLUMNS, "No users that you may manage.")


@user.command(examples=("tallymq user show billing",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show a user's keys and grants."""
    _print_user(run, run.read(lambda stubs: stubs.admin.GetUser, admin.GetUserRequest(name=name)).user)


@user.command(examples=("tallymq user delete billing --yes",))
@click.argument("names", type=valid_text, nargs=-1, required=True, metavar="NAME...")
@click.option("--yes", is_flag=True, help="Do not ask.")
@pass_run
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete users with their keys and grants, and end their streams."""
    confirm(f"Delete {', '.join(names)} with all keys and grants?", yes=yes)
    delete_each(
        run, names, lambda name: run.write(lambda stubs: stubs.admin.DeleteUser, admin.DeleteUserRequest(name=name))
    )


@user.command("add-key", examples=("tallymq user add-key billing",))
@click.argument("name", type=valid_text)
@signing_option
@pass_run
def add_key(run: Run, name: str, signing: bool) -> None:
    """Give a user a second access key, and print it once. Both work until one is deleted."""
    key = NewKey()
    request = admin.AddUserKeyRequest(name=name, secret=key.secret_to_send(run, signing), **key.fields)
    run.write(lambda stubs: stubs.admin.AddUserKey, request)
    key.print(run, name)


@user.command("delete-key", examples=("tallymq user delete-key billing TMQ4ZJ6W2XKQ7RB3MNA",))
@click.argument("name", type=valid_text)
@click.argument("key_id", type=valid_text)
@pass_run
def delete_key(run: Run, name: str, key_id: str) -> None:
    """Delete one of a user's access keys, and end the streams that use it."""
    # A whole key may be pasted here. Its secret is not sent.
    request = admin.DeleteUserKeyRequest(name=name, key_id=key_id.strip().partition(":")[0])
    _print_user(run, run.write(lambda stubs: stubs.admin.DeleteUserKey, request).user)
