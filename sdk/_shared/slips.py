"""Values that are legal, but almost certainly mistakes, because they skip or stop everything.

`apply`, the commands and the console share these rules. Settings have the names of the protocol's fields.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from tallymq._base.formats import counted, size_text

SIZE_BYTES_MIN = 1_024
"""A smaller limit has room for hardly any message, so its unit was probably left out."""

# A space alone is not among them, because "order paid" is a plausible tag.
_SEPARATOR = re.compile(r"[,;\n\uff0c\uff1b\uff5c\u3001]|&&|\s(?:or|OR|AND)\s")
_QUOTED = re.compile(r"""\[?(["']).*\1\]?""")
_TENANT = re.compile(r"(?:jwt:)?([A-Za-z0-9._-]+/)")
_SIZES = ("retention_bytes", "stored_bytes", "bytes_per_second")
_OPTIONS = {
    "retention_bytes": "retention-bytes",
    "messages_per_second": "max-rate",
    "bytes_per_second": "max-byte-rate",
    "stored_bytes": "max-stored",
    "topics": "max-topics",
    "connections": "max-connections",
    "in_doubt": "max-in-doubt",
    "groups": "max-groups",
}


class _QuotaRule(NamedTuple):
    """A quota is a slip if the usage is more than `excess` times as high."""

    effect: str
    excess: int = 1


# Rates are set below the load on purpose, to slow a sender down.
_QUOTA_RULES = {
    "messages_per_second": _QuotaRule("most sends wait or fail", excess=10),
    "bytes_per_second": _QuotaRule("most sends wait or fail", excess=10),
    "stored_bytes": _QuotaRule("every new message is refused"),
    "topics": _QuotaRule("every new topic is refused"),
    "connections": _QuotaRule("a client that reconnects is refused"),
    "in_doubt": _QuotaRule("new transactions are refused"),
    "groups": _QuotaRule("every new group is refused"),
}


def slips_of(
    subject: str, settings: Mapping[str, Any], usage: object = None, labels: Mapping[str, str] = _OPTIONS
) -> list[str]:
    """Return a warning for each slip among an object's settings, which it calls by their `labels`.

    `usage` has an attribute for each quota of a tenant or user.
    """
    slips = [*_of_tags(settings.get("tags") or ""), *_of_sizes(settings, labels)]
    if usage is not None:
        slips += _of_quotas(settings, usage, labels)
    return [f"{subject}: {each}" for each in slips]


def futile_grant(principal: str, kind: str, pattern: str) -> str:
    """Return why a grant allows nothing, or "". No grant takes a tenant's principal outside its tenant."""
    found = _TENANT.match(principal)
    if found is None or kind in ("cluster", "mqtt_topic"):
        return ""
    prefix = found[1]
    name = f"{pattern}/" if kind == "tenant" else pattern
    if name.startswith(prefix) or (name.endswith("*") and prefix.startswith(name[:-1])):
        return ""
    return (
        f"{principal} belongs to the tenant {prefix[:-1]}, and can use only names that begin with {prefix}. "
        f"A grant on the {kind.replace('_', ' ')} {pattern} allows it nothing."
    )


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


def _of_sizes(settings: Mapping[str, Any], labels: Mapping[str, str]) -> Iterator[str]:
    for name in _SIZES:
        # 0 stands for no limit.
        if 0 < (size_bytes := settings.get(name) or 0) < SIZE_BYTES_MIN:
            yield (
                f"{labels[name]} is {counted(size_bytes, 'byte')}, which has room for hardly any message. "
                f"Give a unit, as in {size_bytes}MiB, or 0 for no limit."
            )


def _of_quotas(settings: Mapping[str, Any], usage: object, labels: Mapping[str, str]) -> Iterator[str]:
    for name, rule in _QUOTA_RULES.items():
        limit = settings.get(name)
        used = getattr(usage, name)
        if limit and used > limit * rule.excess:
            text = size_text if name in _SIZES else "{:,}".format
            yield (
                f"{labels[name]} is {text(limit)}, below the {text(used)} in use, so {rule.effect}. "
                "Raise it, or set it to `off`."
            )
