"""The flags of `tallymq group create` and `update`, and how a group's options are shown."""

from collections.abc import Callable
from typing import Any

import click

from tallymq._base.formats import duration_text, show_rate
from tallymq.admin import GroupOptions
from tallymq.admin.groups import EXPIRES_AFTER_MS_MIN, FOREVER_MS
from tallymq.cli.command import parameters
from tallymq.cli.printer import Column, Item, item_of, renamed
from tallymq.cli.values import duration_between, group_rate, valid_text
from tallymq.proto.bounds import LEASE_MS_MAX, LEASE_MS_MIN

_backoff = duration_between(1, 86_400_000)
_lease = duration_between(LEASE_MS_MIN, LEASE_MS_MAX)
_lifetime = duration_between(EXPIRES_AFTER_MS_MIN, FOREVER_MS)


def _expiry(text: str) -> int:
    return 0 if text.strip().lower() in ("never", "off") else _lifetime(text)


def _kept(text: str) -> int:
    words = {"forever": FOREVER_MS, "default": 0}
    return words[word] if (word := text.strip().lower()) in words else _lifetime(text)


def _kept_text(kept_ms: object) -> str:
    if not kept_ms or not isinstance(kept_ms, int):
        return "-"
    return "forever" if kept_ms == FOREVER_MS else duration_text(kept_ms)


def _duration_flag[Function: Callable[..., Any]](
    flag: str, field: str, kind: Callable[[str], int], text: str
) -> Callable[[Function], Function]:
    return click.option(flag, field, type=kind, metavar="DURATION", help=text)


group_flags = parameters(
    click.option("--topic", type=valid_text, metavar="NAME", help="For this topic only, instead of the whole group."),
    click.option("--attempts", "attempts_max", type=click.IntRange(1, 1000), help="Deliveries before a dead letter."),
    _duration_flag("--lease", "lease_ms", _lease, "The lease of consumers that ask for none."),
    _duration_flag("--backoff-min", "backoff_ms_min", _backoff, "The wait before the second attempt."),
    _duration_flag("--backoff-max", "backoff_ms_max", _backoff, "The longest wait between attempts."),
    click.option("--pause/--resume", "paused", default=None, help="Stop or resume deliveries."),
    click.option("--max-rate", type=group_rate, metavar="N", help="Deliveries per second, or N/m, N/h or `off`."),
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
    Column("MAX RATE", "max_rate", show_rate, more_keys=("max_rate_per_hour",)),
    Column("EXPIRES AFTER", "expires_after_ms", lambda ms: duration_text(ms) if ms and isinstance(ms, int) else "-"),
    Column("KEEPS DEAD LETTERS", "dead_letters_kept_ms", _kept_text),
)
FILTER_COLUMNS = (Column("TAGS", "tags"), Column("WHERE", "where"))


def options_item(options: GroupOptions) -> Item:
    """Return a group's options as `-o json` prints them."""
    item = {key: 0 if value is None else value for key, value in item_of(options).items()}
    return renamed(item, expire_after_ms="expires_after_ms", keep_dead_letters_ms="dead_letters_kept_ms")
