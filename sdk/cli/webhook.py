"""`tallymq webhook`: create, list, show, update, rotate-secret, delete."""

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, BinaryIO

import click

from tallymq.admin import Webhook, new_webhook_secret
from tallymq.cli.command import Group, Run, delete_each, parameters, pass_run, yes_option
from tallymq.cli.failure import after_change
from tallymq.cli.printer import Column, Item, item_of
from tallymq.cli.values import duration, group_rate, length, show_duration, start_position, timeout, valid_text
from tallymq.proto.utf8 import NotUtf8, utf8_text

SECRET_FILE_BYTES_MAX = 1_024

LIST_COLUMNS = (
    Column("GROUP", "name"),
    Column("TOPIC", "topic", lambda topic: str(topic or "(checks)")),
    Column("URL", "url"),
    Column("STATE", "state"),
)
SETTING_COLUMNS = (
    *LIST_COLUMNS,
    Column("OWNER", "owner"),
    Column("CONCURRENCY", "concurrency"),
    Column("REQUEST TIMEOUT", "timeout_ms", show_duration),
    Column("OLD SECRET UNTIL", "overlap_end_time"),
)
STATUS_COLUMNS = (
    Column("SERVER", "server"),
    Column("SUCCEEDED", "succeeded"),
    Column("FAILED", "failed"),
    Column("LAST ERROR", "last_error"),
    Column("LAST ERROR AT", "last_error_time"),
)

_name = click.argument("name", type=valid_text, metavar="GROUP")
_checks = click.option("--checks", is_flag=True, help="The webhook for a producer group's transaction checks.")
_secret_file = click.option(
    "--secret-file", type=click.File("rb"), help="Use this file's secret instead of a new one; - for stdin."
)
_limits = parameters(
    click.option("--concurrency", type=click.IntRange(1, 256), help="Requests in flight; 16 at first."),
    click.option(
        "--request-timeout", "timeout_ms", type=timeout, metavar="DURATION", help="100ms to 2m; 15s at first."
    ),
    click.option("--max-rate", type=group_rate, metavar="N", help="Deliveries per second, or N/m, N/h or `off`."),
    click.option(
        "--attempts", "attempts_max", type=click.IntRange(1, 1000), help="The group's deliveries before a dead letter."
    ),
    click.option("--pause/--resume", "paused", default=None, help="Stop or resume the group's deliveries."),
)


def _secret(file: BinaryIO | None) -> str:
    if file is None:
        return new_webhook_secret()
    try:
        text = utf8_text(file.read(SECRET_FILE_BYTES_MAX), file.name)
    except NotUtf8 as error:
        raise click.BadParameter(f"{error}.", param_hint="--secret-file") from None
    # `base64` breaks long lines.
    secret = "".join(text.split())
    if not secret:
        raise click.BadParameter("the file is empty.", param_hint="--secret-file")
    return secret


def _print(run: Run, found: Webhook, new_secret: str = "") -> None:
    if new_secret:
        run.printer.one({**item_of(found), "secret": new_secret}, (*SETTING_COLUMNS, Column("SECRET", "secret")))
        run.printer.say("Give the secret to the receiver now; it is not shown again.")
    else:
        run.printer.one(item_of(found), SETTING_COLUMNS)
    _warn_if_unencrypted(run, [found])


def _warn_if_unencrypted(run: Run, webhooks: Iterable[Webhook]) -> None:
    names = [each.name for each in webhooks if each.secret_unencrypted]
    if names and not run.printer.for_programs:
        run.printer.say(
            f"warning: the secrets of these webhooks are stored unencrypted, also in backups: {', '.join(names)}. "
            "Give every node a `secrets_key`, then run `tallymq webhook rotate-secret`."
        )


def _changes_group(flags: Mapping[str, object], *, checks: bool) -> bool:
    is_given = any(each is not None for each in flags.values())
    if is_given and checks:
        raise click.UsageError("--max-rate, --attempts, --pause and --resume do not apply to checks.")
    return is_given


webhook = Group("webhook", help="Webhooks: push a group's messages or transaction checks to a URL.")


@webhook.command(
    examples=(
        "tallymq webhook create orders https://billing.example.com/events --group billing",
        "tallymq webhook create --checks shop https://shop.example.com/checks",
    )
)
@click.argument("source", type=valid_text, metavar="TOPIC")
@click.argument("url", type=valid_text)
@click.option("--group", type=valid_text, metavar="NAME", help="Its consumer group.  [default: TOPIC.webhook]")
@click.option("--checks", is_flag=True, help="TOPIC is a producer group: send its transaction checks.")
@click.option(
    "--start-at", "start", type=start_position, metavar="WHERE", help="For a new group: earliest, latest or a time."
)
@_secret_file
@_limits
@pass_run
def create(
    run: Run,
    /,
    source: str,
    url: str,
    group: str | None,
    checks: bool,
    start: str | datetime | None,
    secret_file: BinaryIO | None,
    concurrency: int | None,
    timeout_ms: int | None,
    **group_flags: object,
) -> None:
    """Push the messages of TOPIC to URL as signed CloudEvents, and print the signing secret.

    The URL's host must be in the `webhook_targets` of a node or gateway. The webhook is named after its group, and acts
    with your permissions. `tallymq group update` sets its backoff and filters.
    """
    if checks and (group or start):
        raise click.UsageError("--group and --start-at do not apply to checks.")
    name = group or f"{source}.webhook"
    if checks:
        name = source
    secret = _secret(secret_file)
    settings: dict[str, Any] = {"secret": secret, "topic": None if checks else source, "checks": checks}
    settings |= {"concurrency": concurrency, "request_timeout": length(timeout_ms), "start_at": start}
    if changes_group := _changes_group(group_flags, checks=checks):
        # The group's limits must hold from the first delivery, but must not change if the webhook is rejected.
        run.reader.create_webhook(name, url, dry_run=True, **settings)
        run.writer.change_group(name, group_flags, create=True)
    with after_change("The group's settings are stored." if changes_group else ""):
        _print(run, run.writer.create_webhook(name, url, **settings), "" if secret_file else secret)


@webhook.command("list", examples=("tallymq webhook list",))
@pass_run
def list_(run: Run) -> None:
    """List the webhooks with their states."""
    found = run.reader.list_webhooks()
    run.printer.list([*map(item_of, found)], LIST_COLUMNS, "No webhooks.")
    _warn_if_unencrypted(run, found)


@webhook.command(examples=("tallymq webhook show billing", "tallymq webhook show --checks shop"))
@_name
@_checks
@pass_run
def show(run: Run, name: str, checks: bool) -> None:
    """Show the webhook of GROUP, its server and its last error. `tallymq group show` has its lag and limits."""
    found = run.reader.describe_webhook(name, checks=checks)
    run.printer.one(item_of(found), (*SETTING_COLUMNS, *STATUS_COLUMNS))
    _warn_if_unencrypted(run, [found])


@webhook.command(examples=("tallymq webhook update billing --concurrency 4 --max-rate 50",))
@_name
@_checks
@click.option("--url", type=valid_text, metavar="URL", help="The URL. Setting it makes you the owner.")
@_limits
@pass_run
def update(
    run: Run,
    /,
    name: str,
    checks: bool,
    url: str | None,
    concurrency: int | None,
    timeout_ms: int | None,
    **group_flags: object,
) -> None:
    """Change the given settings of the webhook of GROUP. This also resets its circuit breaker.

    Any update, such as --resume alone, enables a webhook that 410 Gone has disabled or a restore has held.
    """
    resumes = group_flags["paused"] is False
    if checks and resumes:
        group_flags["paused"] = None
    changes_group = _changes_group(group_flags, checks=checks)
    if not (url or concurrency or timeout_ms or changes_group or resumes):
        raise click.UsageError("Give a setting to change.")
    changed = run.writer.update_webhook(
        name, checks=checks, url=url, concurrency=concurrency, request_timeout=length(timeout_ms)
    )
    if changes_group:
        with after_change("The webhook's own settings are stored."):
            run.writer.change_group(name, group_flags, create=True)
    _print(run, changed)


@webhook.command(examples=("tallymq webhook resume",))
@pass_run
def resume(run: Run) -> None:
    """Let the webhooks that a restore has held call their URLs again. Do not run it in a drill.

    Paused groups stay paused, and webhooks that answered 410 Gone stay disabled.
    """
    held = [each for each in run.reader.list_webhooks() if each.state == "held"]
    resumed: list[Item] = []
    for each in held:
        with after_change(f"Resumed {len(resumed)} of {len(held)}." if resumed else ""):
            resumed.append(item_of(run.writer.update_webhook(each.name, checks=each.checks)))
    run.printer.list(resumed, LIST_COLUMNS, "No webhook is held.")


@webhook.command("rotate-secret", examples=("tallymq webhook rotate-secret billing --overlap 1h",))
@_name
@_checks
@click.option(
    "--overlap", "overlap_ms", type=duration, metavar="DURATION", help="How long the old one signs too.  [default: 1d]"
)
@_secret_file
@pass_run
def rotate_secret(run: Run, name: str, checks: bool, overlap_ms: int | None, secret_file: BinaryIO | None) -> None:
    """Give the webhook of GROUP a new signing secret, and print it."""
    secret = _secret(secret_file)
    changed = run.writer.update_webhook(name, checks=checks, secret=secret, overlap=length(overlap_ms))
    _print(run, changed, "" if secret_file else secret)


@webhook.command(examples=("tallymq webhook delete billing --yes",))
@click.argument("names", type=valid_text, nargs=-1, required=True, metavar="GROUP...")
@_checks
@yes_option
@pass_run
def delete(run: Run, names: tuple[str, ...], checks: bool, yes: bool) -> None:
    """Delete webhooks. Their groups keep their positions and dead letters until `tallymq group delete`."""
    delete_each(
        run, names, lambda name: run.writer.delete_webhook(name, checks=checks), "Delete the webhook of {}?", yes=yes
    )
