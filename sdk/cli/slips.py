"""Values that are legal, but almost certainly mistakes, because they skip or stop everything.

`apply` and the commands share these rules. Settings have the names of the commands' parameters.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from tallymq._base.formats import counted, plain_text, size_text
from tallymq.admin import Quotas
from tallymq.cli.printer import Printer

SIZE_BYTES_MIN = 1_024
"""A smaller limit has room for hardly any message, so its unit was probably left out."""

# A space alone is not among them, because "order paid" is a plausible tag.
_SEPARATOR = re.compile(r"[,;\n\uff0c\uff1b\uff5c\u3001]|&&|\s(?:or|OR|AND)\s")
_QUOTED = re.compile(r"""\[?(["']).*\1\]?""")
_SIZE_OPTIONS = {
    "retention_bytes": "retention-bytes",
    "stored_bytes": "max-stored",
    "bytes_per_second": "max-byte-rate",
}


class _QuotaRule(NamedTuple):
    """A quota is a slip if the usage is more than `excess` times as high."""

    option: str
    effect: str
    excess: int = 1


# Rates are set below the load on purpose, to slow a sender down.
_QUOTA_RULES = {
    "messages_per_second": _QuotaRule("max-rate", "most sends wait or fail", excess=10),
    "bytes_per_second": _QuotaRule("max-byte-rate", "most sends wait or fail", excess=10),
    "stored_bytes": _QuotaRule("max-stored", "every new message is refused"),
    "topics": _QuotaRule("max-topics", "every new topic is refused"),
    "connections": _QuotaRule("max-connections", "a client that reconnects is refused"),
    "in_doubt": _QuotaRule("max-in-doubt", "new transactions are refused"),
    "groups": _QuotaRule("max-groups", "every new group is refused"),
}


def slips_of(subject: str, settings: Mapping[str, Any], usage: Quotas | None = None) -> list[str]:
    """Return a warning for each slip among an object's settings. `usage` is that of a tenant or user."""
    slips = [*_of_tags(settings.get("tags") or ""), *_of_sizes(settings)]
    if usage is not None:
        slips += _of_quotas(settings, usage)
    return [f"{subject}: {each}" for each in slips]


def warn_of_slips(printer: Printer, subject: str, settings: Mapping[str, Any], usage: Quotas | None = None) -> None:
    """Print the warnings of `slips_of` on stderr."""
    for warning in slips_of(subject, settings, usage):
        printer.say(plain_text(f"Warning: {warning}"))


def _of_tags(tags: str) -> Iterator[str]:
    for tag in map(str.strip, tags.split("||")):
        if _SEPARATOR.search(tag):
            advice = "Separate tags with ||."
        elif _QUOTED.fullmatch(tag):
            advice = "Leave out the quotes."
        elif "*" in tag and tag != "*":
            advice = "Tags have no wildcards: list them with ||."
        else:
            continue
        yield (
            f"the filter takes `{tag}` as one literal tag, and skips messages with other tags. {advice} "
            "If messages do have that tag, select it with `where` and TAGS instead."
        )
        # The other tags of the list probably have the same mistake.
        return


def _of_sizes(settings: Mapping[str, Any]) -> Iterator[str]:
    for name, option in _SIZE_OPTIONS.items():
        # 0 stands for no limit.
        if 0 < (size_bytes := settings.get(name) or 0) < SIZE_BYTES_MIN:
            yield (
                f"{option} is {counted(size_bytes, 'byte')}, which has room for hardly any message. "
                f"Give a unit, as in {size_bytes}MiB, or 0 for no limit."
            )


def _of_quotas(settings: Mapping[str, Any], usage: Quotas) -> Iterator[str]:
    for name, rule in _QUOTA_RULES.items():
        limit = settings.get(name)
        used = getattr(usage, name)
        if limit and used > limit * rule.excess:
            text = size_text if name in _SIZE_OPTIONS else "{:,}".format
            yield (
                f"{rule.option} is {text(limit)}, below the {text(used)} in use, so {rule.effect}. "
                "Raise it, or set it to `off`."
            )
