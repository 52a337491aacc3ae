"""`tallymq context`: add, use, list, remove."""

import shlex
from pathlib import Path

import click

from tallymq._base.credential import credential_source
from tallymq._shared.cluster.survey import Survey
from tallymq.cli.command import Group, Run, checked_tls, complete_context, pass_run
from tallymq.cli.context_file import FILE_OPTIONS, TLS_OPTIONS, Context, context_name, editing_contexts, read_contexts
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, usage_errors
from tallymq.cli.printer import Column, Item

COLUMNS = (
    Column("CONTEXT", "name"),
    Column("CURRENT", "current"),
    Column("SERVERS", "servers"),
    Column("CLUSTER", "cluster"),
    Column("TLS CA", "tls_ca"),
    Column("CERTIFICATE", "tls_cert"),
    Column("FORWARDING", "forwarding"),
    Column("CREDENTIAL", "credential_file"),
)

context = Group("context", help="Contexts: saved servers and TLS files, under a name.")


def _item(name: str, saved: Context, current: str | None) -> Item:
    settings = saved.settings()
    return {
        "name": name,
        "current": name == current,
        "servers": list(settings["server"]),
        **{option: settings.get(option) for option in ("cluster", *FILE_OPTIONS, "forwarding")},
    }


def update_command(name: str, cluster_view: Survey) -> str:
    """Return the command that saves a context again, with the current nodes instead of those that have left."""
    options = read_contexts().named(name).settings()
    left = set(cluster_view.departed).union(*(setup.former_addresses for setup in cluster_view.setups.values()))
    kept = [address for address in options["server"] if address not in left]
    current = [status.client_address for _, status in sorted(cluster_view.addresses.items()) if status.client_address]
    options["server"] = ",".join(dict.fromkeys((*kept, *current)))
    flags = [word for option, value in options.items() for word in (f"--{option.replace('_', '-')}", value)]
    return shlex.join(("tallymq", "context", "add", name, "--force", *flags))


@context.command(
    examples=(
        "tallymq context add local --server 127.0.0.1:7070 --use",
        "tallymq context add prod --server a:7070,b:7070 --tls-ca ca.pem --tls-cert me.pem --tls-key me-key.pem",
    )
)
@click.argument("name", type=context_name)
@click.option("--use", is_flag=True, help="Also make it the current context.")
@click.option("--force", is_flag=True, help="Replace a context of this name.")
@pass_run
def add(run: Run, name: str, use: bool, force: bool) -> None:
    """Save connection options as the context NAME.

    It saves the flags --server (required), --cluster, --tls-ca, --tls-cert, --tls-key, --credential-file and
    --forwarding, but nothing from the environment. Of the files it saves the paths.
    """
    flags = run.flags
    if "server" not in flags:
        raise click.UsageError("A context needs --server.")
    checked_tls(flags)
    with usage_errors():
        credential = credential_source(file=flags.get("credential_file", ""))
    added = Context(
        credential_file=str(credential.file) if credential else None,
        server=",".join(flags["server"]),
        cluster=flags.get("cluster") or None,
        forwarding=flags.get("forwarding"),
        **{option: str(Path(flags[option]).absolute()) for option in TLS_OPTIONS if option in flags},
    )
    with editing_contexts() as stored:
        if stored.contexts.get(name, added) != added and not force:
            message = f"The context {name!r} exists with other options."
            raise Failure(Exit.REFUSED, message, hint="Replace it with --force.", definite=True)
        stored.contexts[name] = added
        if use:
            stored.current = name
    run.printer.one(_item(name, added, stored.current), COLUMNS)


@context.command(examples=("tallymq context use prod", "tallymq context use --none"))
@click.argument("name", required=False, shell_complete=complete_context)
@click.option("--none", is_flag=True, help="Use no context.")
@pass_run
def use(run: Run, name: str | None, none: bool) -> None:
    """Make NAME the current context, which commands use unless --context names another."""
    if none == (name is not None):
        raise click.UsageError("Give either NAME or --none.")
    with editing_contexts() as stored:
        if name is not None:
            stored.named(name)
        stored.current = name
    run.printer.one({"current": name}, (Column("CURRENT CONTEXT", "current"),))
    for variable in ("context", "server"):
        if variable in run.settings and variable not in run.flags:
            run.printer.say(f"TALLYMQ_{variable.upper()} is set, and overrides the current context.")


@context.command("list", examples=("tallymq context list",))
@pass_run
def list_(run: Run) -> None:
    """List the contexts."""
    stored = read_contexts()
    items = [_item(name, saved, stored.current) for name, saved in sorted(stored.contexts.items())]
    run.printer.list(items, COLUMNS, "No contexts. Create one with `tallymq context add`.")
    if stored.current and stored.current not in stored.contexts:
        run.printer.say(f"The current context {stored.current!r} does not exist. Choose one: `tallymq context use`.")


@context.command(examples=("tallymq context remove staging",))
@click.argument("name", shell_complete=complete_context)
@pass_run
def remove(run: Run, name: str) -> None:
    """Remove the context NAME. Its files stay."""
    with editing_contexts() as stored:
        stored.named(name)
        del stored.contexts[name]
        if stored.current == name:
            stored.current = None
    run.printer.one({"name": name, "deleted": True}, (Column("DELETED", "name"),))
