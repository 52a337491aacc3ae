"""`tallymq user`: users and their access keys."""

import os
import time
from functools import partial
from pathlib import Path

import click

from tallymq._base.credential import CredentialSource
from tallymq._shared.cluster.credentials import expiry_texts
from tallymq.admin import AccessKey, User
from tallymq.cli import printer
from tallymq.cli.command import Group, Run, delete_each, names_to_delete, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, usage_errors
from tallymq.cli.printer import Column, item_of
from tallymq.cli.values import duration, length, valid_text
from tallymq.proto.access_keys import KEY_ID, digest_of

HASH_MARK = ":sha256:"
"""Between a key's id and its hash. A secret has the same form as a hash, and must not be mistaken for one."""
NEW_KEY_COLUMNS = (Column("User", "name"), Column("Access key", "access_key"))
USER_COLUMNS = (
    Column("NAME", "name"),
    Column("KEYS", "key_ids"),
    Column("GRANTS", "grant_count", right=True),
    Column("SUSPENDED", "suspended_time"),
    Column("EXPIRES", "expires_time"),
)
KEY_COLUMNS = (Column("KEY", "key_id"), Column("CREATED", "created_time"), Column("EXPIRES", "expires_time"))
GRANT_COLUMNS = (Column("PERMISSION", "permission"), Column("ON", "kind"), Column("NAME", "pattern"))

signing_option = click.option(
    "--signing", is_flag=True, help="Make a key that RocketMQ clients can use too. The nodes need `secrets_key`."
)
expires_option = click.option(
    "--expires-after",
    "expires_ms",
    type=duration,
    metavar="DURATION",
    help="How long the key works.  [default: forever]",
)


def print_key(run: Run, name: str, key: AccessKey) -> None:
    """Print a user's new key, in the form that clients take."""
    run.printer.one({"name": name, **item_of(key), "access_key": key.credential}, NEW_KEY_COLUMNS)
    run.printer.flush()
    run.printer.say("Store the key now: it cannot be shown again. Clients read it from TALLYMQ_CREDENTIAL.")


def _new_key(run: Run, signing: bool) -> AccessKey:
    if signing:
        run.require_safe_for_credentials()
    return AccessKey.generate()


def _print_user(run: Run, found: User) -> None:
    item = item_of(found)
    run.printer.one(
        item, (Column("User", "name"), Column("Created", "created_time"), Column("Suspended", "suspended_time"))
    )
    run.printer.section(item["keys"], KEY_COLUMNS, "No keys.")
    run.printer.section(item["grants"], GRANT_COLUMNS, "No grants.")
    _warn_of_expiry(run, found)


def _warn_of_expiry(run: Run, found: User) -> None:
    for use in found.expiring:
        times_ms = (
            round(each * 1_000) for each in (use.expires_time.timestamp(), use.used_time.timestamp(), time.time())
        )
        message, action = expiry_texts(found.name, use.credential, *times_ms)
        run.printer.flush()
        run.printer.say(printer.show(f"Warning: {message} {action}"))


def _list_item(found: User) -> dict[str, object]:
    item = item_of(found)
    # The times are in one format and zone, so their order is that of their texts.
    expiries = [each["expires_time"] for each in (*item["keys"], *item["expiring"]) if each["expires_time"]]
    return {
        "name": found.name,
        "key_ids": [key.key_id for key in found.keys],
        "grant_count": len(found.grants),
        "suspended_time": item["suspended_time"],
        "expires_time": min(expiries, default=None),
        "expiring": item["expiring"],
    }


@click.group(cls=Group, examples=("tallymq user create billing", "tallymq user add-key billing"))
def user() -> None:
    """Users and their access keys."""


@user.command(examples=("tallymq user create billing", "tallymq user create acme/alice -o json"))
@click.argument("name", type=valid_text)
@signing_option
@expires_option
@pass_run
def create(run: Run, name: str, signing: bool, expires_ms: int | None) -> None:
    """Create a user, and print its access key once. `tallymq acl grant` then gives it permissions."""
    found = run.writer.create_user(
        name, key := _new_key(run, signing), signing=signing, expires_after=length(expires_ms)
    )
    print_key(run, name, key)
    if found.grants:
        run.printer.say(f"Grants were made to this name before, and apply to the key: `tallymq acl list {name}`.")


@user.command("list", examples=("tallymq user list",))
@pass_run
def list_users(run: Run) -> None:
    """List the users, and the certificates and token subjects that have grants.

    EXPIRES is when the first of a user's keys does. A key or certificate that is in use gets a warning 14 days before.
    """
    users = run.reader.list_users()
    run.printer.list([*map(_list_item, users)], USER_COLUMNS, "No users that you may manage.")
    for each in users:
        _warn_of_expiry(run, each)


@user.command(examples=("tallymq user show billing",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show a user's keys and grants."""
    _print_user(run, run.reader.describe_user(name))


@user.command(examples=("tallymq user delete billing --yes",))
@names_to_delete
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Delete users with their keys, grants and quotas, and stop their streams, webhooks and mirrors."""
    delete_each(run, names, lambda name: run.writer.delete_user(name), "Delete {} with all keys and grants?", yes=yes)


@user.command(examples=("tallymq user suspend billing",))
@click.argument("name", type=valid_text)
@pass_run
def suspend(run: Run, name: str) -> None:
    """Reject every call of a user, and stop its streams, MQTT connections, webhooks and mirrors. Delete nothing."""
    _print_user(run, run.writer.suspend_user(name))


@user.command(examples=("tallymq user resume billing",))
@click.argument("name", type=valid_text)
@pass_run
def resume(run: Run, name: str) -> None:
    """Lift a user's suspension."""
    _print_user(run, run.writer.resume_user(name))


@user.command("add-key", examples=("tallymq user add-key billing", "tallymq user add-key billing --expires-after 90d"))
@click.argument("name", type=valid_text)
@signing_option
@expires_option
@pass_run
def add_key(run: Run, name: str, signing: bool, expires_ms: int | None) -> None:
    """Give a user a second access key, and print it once. Both work until one is deleted or expires."""
    run.writer.add_user_key(name, key := _new_key(run, signing), signing=signing, expires_after=length(expires_ms))
    print_key(run, name, key)


@user.command("make-key", examples=("tallymq user make-key billing.key",))
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@pass_run
def make_key(run: Run, file: Path) -> None:
    """Write a new access key to FILE, and print its hash for `tallymq apply`. No server is asked.

    If FILE exists, it is kept, and the hash of its key is printed.
    """
    is_new = not file.exists()
    if is_new:
        _write_new(file, f"{AccessKey.generate().credential}\n")
    with usage_errors():
        key_id, _, secret = CredentialSource(file=file).read().partition(":")
    if not KEY_ID.fullmatch(key_id):
        raise Failure(Exit.USAGE, f"{file} exists, and holds no access key.")
    hashed = f"{key_id}{HASH_MARK}{digest_of(secret).hex()}"
    run.printer.entry({"key_id": key_id, "hash": hashed, "created": is_new}, hashed)
    if is_new:
        run.printer.say(f"{file} has the secret: give it to the service, and keep it out of git.")


def _write_new(file: Path, content: str) -> None:
    try:
        with open(file, "x", encoding="utf-8", opener=partial(os.open, mode=0o600)) as stream:
            stream.write(content)
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{file} cannot be written: {error.strerror}.") from None


@user.command("delete-key", examples=("tallymq user delete-key billing TMQ4ZJ6W2XKQ7RB3MNA",))
@click.argument("name", type=valid_text)
@click.argument("key_id", type=valid_text)
@pass_run
def delete_key(run: Run, name: str, key_id: str) -> None:
    """Delete one of a user's access keys, and end the streams that use it."""
    _print_user(run, run.writer.delete_user_key(name, key_id))
