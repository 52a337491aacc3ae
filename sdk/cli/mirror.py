"""`tallymq mirror`: create, list, show, delete."""

from pathlib import Path

import click

from tallymq._base.credential import credential_source
from tallymq._base.formats import duration_text
from tallymq.admin import Mirror
from tallymq.cli.command import Group, Run, delete_each, names_to_delete, pass_run
from tallymq.cli.failure import usage_errors
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.values import servers, valid_text

PEM_BYTES_MAX = 32 << 10
_COUNTS = ("copied", "missed", "lag_messages")


def _show_lag(value: object) -> str:
    return duration_text(round(value, -3)) if isinstance(value, int) and value >= 1_000 else "0s"


_NAME = (Column("NAME", "name"), Column("SOURCE", "source"))
_LAG = (Column("LAG", "lag_messages", right=True), Column("BEHIND", "lag_ms", _show_lag, right=True))
LIST_COLUMNS = (*_NAME, Column("TOPICS", "topics"), Column("STATE", "state"), *_LAG)
COLUMNS = (*_NAME, *(Column(key.upper(), key) for key in ("servers", "tls", "topics", "groups", "owner", "state")))
TOPIC_COLUMNS = (
    Column("TOPIC", "topic"),
    Column("COPIED", "copied", right=True),
    Column("MISSED", "missed", right=True),
    *_LAG,
    Column("ERROR", "error"),
)


def mirror_item(found: Mirror) -> Item:
    """Return a mirror as `-o json` prints it."""
    progress = [*map(item_of, found.topics)]
    return {
        **item_of(found, topics=[each.topic for each in found.topics]),
        "state": "retrying" if any(each.error for each in found.topics) else "running",
        **{key: sum(each[key] for each in progress) for key in _COUNTS},
        "lag_ms": max((each["lag_ms"] for each in progress), default=0),
        "progress": progress,
    }


def _pem(path: str) -> str:
    try:
        with Path(path).expanduser().open("rb") as stream:
            content = stream.read(PEM_BYTES_MAX + 1)
    except OSError as error:
        raise click.BadParameter(f"{path} cannot be read: {error.strerror}.") from None
    if b"-----BEGIN " not in content or len(content) > PEM_BYTES_MAX:
        raise click.BadParameter(f"{path} is not a PEM file of at most {PEM_BYTES_MAX >> 10} KiB, in UTF-8.")
    return content.decode("utf-8-sig", "replace")


def _names(options: tuple[str, ...]) -> list[str]:
    return [name.strip() for option in options for name in option.split(",") if name.strip()]


mirror = Group("mirror", help="Mirrors: copy topics from the cluster of another site to this one.")


@mirror.command(
    examples=(
        "tallymq mirror create from-paris --from paris-1:7070,paris-2:7070 --topic transfers --group bank",
        "tallymq mirror create hq --from hq:7070 --topic a,b --from-tls-ca ca.pem --from-credential-file key",
    )
)
@click.argument("name", type=valid_text)
@click.option("--from", "source", type=servers, required=True, help="Nodes or gateways of the source: host:port,...")
@click.option("--topic", "topics", type=valid_text, metavar="NAME,...", multiple=True, required=True, help="To copy.")
@click.option(
    "--group", "groups", type=valid_text, metavar="NAME,...", multiple=True, help="Groups whose positions to follow."
)
@click.option("--from-tls-ca", "ca", type=_pem, metavar="FILE", help="CA of the source; turns TLS on.")
@click.option("--from-tls-cert", "certificate", type=_pem, metavar="FILE", help="Client certificate for it.")
@click.option("--from-tls-key", "key", type=_pem, metavar="FILE", help="Key of the client certificate.")
@click.option("--from-credential-file", "secret_file", metavar="FILE", help="File with an access key of the source.")
@pass_run
def create(
    run: Run,
    /,
    name: str,
    source: tuple[str, ...],
    topics: tuple[str, ...],
    groups: tuple[str, ...],
    secret_file: str | None,
    **pem: str | None,
) -> None:
    """Make this cluster copy topics from another, and create them here if they are missing.

    For both directions, run it at each site. Run it again to add topics or groups, or to replace the servers and
    credentials. A followed group skips here what it has finished at the source, so that it can fail over.
    """
    with usage_errors():
        stored = credential_source(file=secret_file or "")
        credential = stored.read() if stored else ""
    if credential or pem["key"]:
        run.require_safe_for_credentials()
    found = run.writer.create_mirror(
        name,
        servers=source,
        topics=_names(topics),
        groups=_names(groups),
        credential=credential,
        tls_ca=pem["ca"],
        tls_certificate=pem["certificate"],
        tls_key=pem["key"],
    )
    run.printer.one(mirror_item(found), COLUMNS)


@mirror.command("list", examples=("tallymq mirror list",))
@pass_run
def list_(run: Run) -> None:
    """List the mirrors that copy to this cluster, with their lag."""
    run.printer.list([*map(mirror_item, run.reader.list_mirrors())], LIST_COLUMNS, "No mirrors.")


@mirror.command(examples=("tallymq mirror show from-paris",))
@click.argument("name", type=valid_text)
@pass_run
def show(run: Run, name: str) -> None:
    """Show the mirror NAME, with the lag and the last error of each topic."""
    found = run.reader.describe_mirror(name)
    run.printer.one(mirror_item(found), COLUMNS)
    run.printer.section([*map(item_of, found.topics)], TOPIC_COLUMNS)


@mirror.command(examples=("tallymq mirror delete from-paris --yes",))
@names_to_delete
def delete(run: Run, names: tuple[str, ...], yes: bool) -> None:
    """Stop mirrors. The copies stay, and a new mirror from the same cluster continues after them."""
    delete_each(run, names, lambda name: run.writer.delete_mirror(name), "Delete {}?", yes=yes)
