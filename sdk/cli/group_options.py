"""The flags of `tallymq group create` and `update`, and how a group's options are shown."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, TypeVar

import click

from tallymq._base.formats import duration_text, show_rate
from tallymq.cli.command import parameters
from tallymq.cli.printer import Column, Item
from tallymq.cli.values import duration, rate, valid_text
from tallymq.proto import admin_pb2 as admin

Function = TypeVar("Function", bound=Callable[..., Any])
_FOREVER_MS = 36_500 * 86_400_000


def _between(low_ms: int, high_ms: int) -> Callable[[str], int]:
    def parse(text: str) -> int:
        if not low_ms <= (duration_ms := duration(text)) <= high_ms:
            raise click.BadParameter(f"{text!r} is not between {duration_text(low_ms)} and {duration_text(high_ms)}.")
        return duration_ms

    return parse


def _expiry(text: str) -> int:
    return 0 if text.strip().lower() in ("never", "off") else _between(60_000, _FOREVER_MS)(text)


def _kept(text: str) -> int:
    words = {"forever": _FOREVER_MS, "default": 0}
    return words[word] if (word := text.strip().lower()) in words else _between(60_000, _FOREVER_MS)(text)


def _kept_text(kept_ms: object) -> str:
    if not kept_ms or not isinstance(kept_ms, int):
        return "-"
    return "forever" if kept_ms == _FOREVER_MS else duration_text(kept_ms)


def _duration_flag(flag: str, field: str, kind: Callable[[str], int], text: str) -> Callable[[Function], Function]:
    return click.option(flag, field, type=kind, metavar="DURATION", help=text)


group_flags = parameters(
    click.option("--topic", type=valid_text, metavar="NAME", help="For this topic only, instead of the whole group."),
    click.option("--attempts", "attempts_max", type=click.IntRange(1, 1000), help="Deliveries before a dead letter."),
    _duration_flag("--lease", "lease_ms", _between(1000, 43_200_000), "The lease of consumers that ask for none."),
    _duration_flag("--backoff-min", "backoff_ms_min", _between(1, 86_400_000), "The wait before the second attempt."),
    _duration_flag("--backoff-max", "backoff_ms_max", _between(1, 86_400_000), "The longest wait between attempts."),
    click.option("--pause/--resume", "paused", default=None, help="Stop or resume deliveries."),
    click.option("--max-rate", type=rate, metavar="N", help="Deliver at most N messages per second, or `off`."),
    _duration_flag(
        "--expire-after", "expires_after_ms", _expiry, "Delete it after so long without consumers, or `never`."
    ),
    _duration_flag(
        "--keep-dead-letters",
        "dead_letters_kept_ms",
        _kept,
        "Keep all its dead letters so long, `forever` or `default`.",
    ),
    click.option(
        "--tags", type=valid_text, metavar="TAGS", help="With --topic: only these tags, `a || b`; `*` clears."
    ),
    click.option(
        "--where",
        type=valid_text,
        metavar="SQL",
        help="With --topic: only where headers meet this condition; '' clears.",
    ),
)
"""Each parameter is named after its field in GroupSettings or GroupOptions, and is None unless it is given."""

OPTION_COLUMNS = (
    Column("PAUSED", "paused"),
    Column("MAX RATE", "max_rate", show_rate),
    Column("EXPIRES AFTER", "expires_after_ms", lambda ms: duration_text(ms) if ms and isinstance(ms, int) else "-"),
    Column("KEEPS DEAD LETTERS", "dead_letters_kept_ms", _kept_text),
)
FILTER_COLUMNS = (Column("TAGS", "tags"), Column("WHERE", "where"))


def update_request(name: str, flags: Mapping[str, Any], *, create: bool) -> admin.UpdateGroupRequest:
    """Return the request for the given flags."""
    if not flags.get("topic") and (flags.get("tags") is not None or flags.get("where") is not None):
        raise click.UsageError("A filter applies to one topic: give --topic.")
    request = admin.UpdateGroupRequest(name=name, topic=flags.get("topic"), create=create)
    for part in (request.settings, request.options):
        for field in part.DESCRIPTOR.fields:
            if flags.get(field.name) is not None:
                setattr(part, field.name, flags[field.name])
    return request


def options_item(options: admin.GroupOptions) -> Item:
    """Return a group's options as `-o json` prints them."""
    return {field.name: getattr(options, field.name) for field in options.DESCRIPTOR.fields}
