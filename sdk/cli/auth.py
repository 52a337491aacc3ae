"""`tallymq auth`: the authorization mode, the caller's identity, and the recovery of an administrator."""

import threading
import time
from pathlib import Path
from typing import Any, Literal

import click

from tallymq.admin import AccessKey, Grant
from tallymq.cli.acl import PERMISSIONS, resource_options, resources_of
from tallymq.cli.command import Group, Run, confirm, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column, item_of
from tallymq.cli.user import GRANT_COLUMNS, print_key
from tallymq.cli.values import valid_text
from tallymq.proto.access_keys import RECOVERY_ERROR_FILE, RECOVERY_FILE, digest_of, recovery_request

_Mode = Literal["off", "audit_only", "enforcing"]
EFFECTS = {
    "off": "Authorization is off: only callers on other hosts need grants, unless the nodes trust the network.",
    "audit_only": 'Authorization is audit-only: the nodes log "would be denied", and allow the call.',
    "enforcing": "Authorization is enforced: everything that is not granted is denied.",
}
RECOVERY_POLL_S = 0.1


@click.group(cls=Group, examples=("tallymq auth enable --audit-only", "tallymq auth can-i publish --topic invoices"))
def auth() -> None:
    """Turn authorization on or off, and test credentials and grants."""


def _set_mode(run: Run, mode: _Mode, administrator: str | None = None, key: AccessKey | None = None) -> None:
    run.writer.set_auth_mode(mode, administrator=administrator, key=key)
    if run.printer.for_programs and not administrator:
        run.printer.one({"mode": mode.replace("_", "-")}, ())
    run.printer.say(EFFECTS[mode])


@auth.command(examples=("tallymq auth enable", "tallymq auth enable --audit-only --admin ops"))
@click.option("--audit-only", is_flag=True, help="Only log what would be denied, so that clients can migrate.")
@click.option("--admin", "name", type=valid_text, metavar="NAME", help="The administrator to create.  [default: admin]")
@pass_run
def enable(run: Run, audit_only: bool, name: str | None) -> None:
    """Deny everything that is not granted. Unless you are an administrator, create one and print its key once."""
    mode: _Mode = "audit_only" if audit_only else "enforcing"
    found = run.reader.auth_status()
    is_administrator = Grant("administer", "cluster") in found.grants
    if name is None and (found.mode != "off" or (is_administrator and found.credential != "certificate")):
        _set_mode(run, mode)
        return
    # Otherwise the new key could not be used from here, and nothing else would work any more.
    run.require_safe_for_credentials()
    name, key = name or "admin", AccessKey.generate()
    # Before the call: if its reply is lost, this may be the only key that still works.
    print_key(run, name, key)
    try:
        _set_mode(run, mode, name, key)
    except Failure as failure:
        advice = "The key above was not stored." if failure.definite else "Keep the key, and try `tallymq auth whoami`."
        failure.hint = f"{advice} {failure.hint}"
        raise
    if others := [each for each in found.administrators if each != name]:
        run.printer.say(f"These are administrators too: {', '.join(others)}.")


@auth.command(examples=("tallymq auth disable --yes",))
@yes_option
@pass_run
def disable(run: Run, yes: bool) -> None:
    """Stop checking the grants of trusted clients. Users, keys and grants are kept.

    Nodes trust their own machines and client certificates, and with `insecure` everybody.
    """
    warning = "Every client that the nodes trust can then read, change and delete everything."
    confirm("Stop checking grants?", yes=yes, warning=warning)
    _set_mode(run, "off")


@auth.command(examples=("tallymq auth status",))
@pass_run
def status(run: Run) -> None:
    """Show whether grants are checked and, to those who may manage users, the administrators."""
    found = run.reader.auth_status()
    item = {"mode": found.mode.replace("_", "-"), "administrators": list(found.administrators)}
    run.printer.one(item, (Column("Mode", "mode"), Column("Administrators", "administrators")))


@auth.command(examples=("tallymq auth whoami",))
@pass_run
def whoami(run: Run) -> None:
    """Show whom the cluster takes you for, and your grants."""
    found = run.reader.auth_status()
    grants = [*map(item_of, found.grants)]
    item = {"name": found.principal, "credential": found.credential, "mode": found.mode.replace("_", "-")}
    columns = (Column("Name", "name", lambda name: str(name or "anonymous")), Column("Credential", "credential"))
    run.printer.one(item | {"grants": grants}, (*columns, Column("Mode", "mode")))
    run.printer.section(grants, GRANT_COLUMNS, "No grants.")


@auth.command(
    "can-i",
    examples=("tallymq auth can-i publish --topic invoices", "tallymq auth can-i consume --group mailer --as bob"),
)
@click.argument("permission", type=click.Choice(PERMISSIONS, case_sensitive=False))
@resource_options
@click.option("--as", "name", type=valid_text, default="", metavar="NAME", help="Ask for a user that you manage.")
@pass_run
def can_i(run: Run, /, permission: str, name: str, **options: Any) -> None:  # noqa: ANN401 - from click
    """Say whether your grants allow something, whatever the mode. The exit code is 6 if they do not."""
    items = []
    for kind, pattern in resources_of(options):
        reply = run.reader.check_permission(Grant(permission, kind, pattern), name=name)
        items.append({"permission": permission, "kind": kind, "pattern": pattern, "granted": reply.granted})
    run.printer.list(items, (*GRANT_COLUMNS, Column("GRANTED", "granted")), "")
    if not all(item["granted"] for item in items):
        if reply.mode != "enforcing":
            run.printer.say(EFFECTS[reply.mode])
        raise click.exceptions.Exit(Exit.NOT_ALLOWED)


@auth.command(examples=("sudo -u tallymq tallymq auth recover --data /var/lib/tallymq",))
@click.option("--data", type=click.Path(path_type=Path), required=True, help="The data directory of a running node.")
@click.option("--admin", "name", type=valid_text, default="admin", show_default=True, help="The user to restore.")
@pass_run
def recover(run: Run, data: Path, name: str) -> None:
    """Make a user an administrator with one new key, by writing to a node's disk. Its other keys are deleted.

    Run it on the node's machine, as the owner of the data directory or as root. It needs no credentials.
    """
    key = AccessKey.generate()
    request, error = data.expanduser() / RECOVERY_FILE, data.expanduser() / RECOVERY_ERROR_FILE
    try:
        if not request.with_name("node.json").is_file():
            raise Failure(Exit.USAGE, f"{data} is not a node's data directory: it has no node.json.", definite=True)
        error.unlink(missing_ok=True)
        _write_request(request, recovery_request(name, key.key_id, digest_of(key.secret)))
    except OSError as failed:
        hint = "Run this as the owner of the data directory, or as root."
        raise Failure(Exit.FAILURE, f"{data} cannot be written: {failed.strerror}.", hint=hint, definite=True) from None
    print_key(run, name, key)
    until_s = time.monotonic() + run.timeout_ms / 1_000
    while request.exists():
        if time.monotonic() >= until_s:
            hint = f"The key works once the node runs and shard 0 has a leader. To withdraw it, delete {request}."
            raise Failure(Exit.UNAVAILABLE, "The node has not taken the request yet.", hint=hint, retryable=True)
        threading.Event().wait(RECOVERY_POLL_S)
    if error.exists():
        raise Failure(Exit.REFUSED, error.read_text(), hint="The key above was not stored.", definite=True)
    run.printer.say(f"{name} is an administrator, and this is its only key.")


def _write_request(path: Path, content: bytes) -> None:
    """Write the file atomically, readable by the node even if root writes it. It holds no secret."""
    temporary = path.with_suffix(".new")
    temporary.unlink(missing_ok=True)
    with temporary.open("xb") as file:
        file.write(content)
    temporary.chmod(0o644)
    temporary.replace(path)
