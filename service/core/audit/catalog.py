"""Which use cases the audit log records, and which of their arguments.

A new use case is recorded unless its name marks it as a read. A new argument is left out until it is listed here.
"""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from tallymq.proto import admin_pb2
from tallymq.service.features.webhooks.values import origin_of
from tallymq.txn.model.access import AuthMode
from tallymq.txn.model.types import TopicClass

READS = ("get_", "list_", "find_", "browse")
"""How the names of use cases begin that change nothing."""
MESSAGING = frozenset({"cancel_message"})
"""Use cases that are part of a program's ordinary traffic."""

RECORDED = frozenset(
    {
        *("name", "topic", "group", "queue", "node", "number", "by", "zone", "operator", "reason"),
        *("shard_count", "replication_factor"),
        *("servers", "topics", "groups"),
        *("queue_count", "retention_ms", "retention_bytes", "ordered_by_key", "priority", "dedup_window_ms"),
        *(
            "spread",
            "topic_class",
            "max_rate",
            "paused",
            "attempts_max",
            "lease_ms",
            "backoff_ms_min",
            "backoff_ms_max",
        ),
        *("expires_after_ms", "tags", "where", "changed", "create", "to", "time_ms", "offset", "reapply", "spread"),
        *("url", "checks", "concurrency", "timeout_ms", "overlap_ms", "start_at_latest", "start_at_ms"),
        *("until_time_ms", "message_id", "transaction_id", "commit", "token_lifetime_ms"),
        *("client_address", "peer_address", "version", "changes", "grants", "mode", "administrator", "id", "key_id"),
    }
)
"""The arguments, and fields of arguments, that a record shows. None of them may hold a secret or a message body."""
OMITTED = frozenset(
    {
        *("source", "tls_ca", "tls_certificate", "tls_key", "credential", "sealed_secrets"),
        *("session", "pause_ms"),
        *("token", "certificate_request", "format_version", "format_version_max", "has_joined", "machine_version"),
        *("dry_run", "request_id", "after", "limit", "redrive", "digest", "created_ms", "secret", "sealed_secret"),
    }
)

_RESOURCES = {
    "topics": (("topic", "name"),),
    "groups": (("consumer_group", "group"), ("consumer_group", "name")),
    "mirrors": (("mirror", "name"),),
    "replay": (("consumer_group", "group"),),
    "dead_letters": (("consumer_group", "group"),),
    "tenants": (("tenant", "name"),),
    "webhooks": (("consumer_group", "name"),),
    "access": (("user", "name"),),
    "filters": (("consumer_group", "group"),),
    "scaling": (("node", "node"),),
    "operations": (("shard", "number"), ("node", "node")),
}
"""By subject: kinds of resources, each with the argument that names one. The first that a call has counts."""
_KINDS = {"cancel_operation": "operation", "update_user_quotas": "user"}
"""The use cases whose kind of resource is not their subject's."""
_NAMED_VALUES: dict[str, Callable[[Any], str]] = {
    "to": lambda value: admin_pb2.ResetTo.Name(value).removeprefix("RESET_TO_").lower(),
    "topic_class": lambda value: TopicClass(value).name.lower(),
    "url": lambda url: json.dumps(origin_of(url)),
    "mode": lambda value: AuthMode(value).name.lower(),
    "grants": lambda grants: ",".join(f"{each.permission}:{each.kind}:{each.pattern}".rstrip(":") for each in grants),
    "changes": lambda changes: ",".join(f"{name}:{value}" for name, value in changes.items()),
}
"""How to show values that a use case has validated by the time it acts."""
_ZERO_IS_A_VALUE = frozenset({"commit", "number", "queue", "mode", "overlap_ms"})


def is_recorded(use_case: str) -> bool:
    """Return whether calls of a use case are recorded if they change something."""
    return not use_case.startswith(READS) and use_case not in MESSAGING


def action_of(use_case: str, arguments: Mapping[str, object]) -> str:
    """Return the name of a call in the log."""
    if "redrive" in arguments:
        return "redrive_dead_letters" if arguments["redrive"] else "discard_dead_letters"
    return "set_filter" if use_case.endswith("_filter") else use_case


def describe(subject: str, use_case: str, arguments: Mapping[str, object]) -> tuple[str, str, str]:
    """Return the kind and name of a call's resource, and the text of its other arguments."""
    shown = {name: value for name, value in _fields(arguments, shows_zero=False) if name in RECORDED}
    kind, argument = next((each for each in _RESOURCES.get(subject, ()) if each[1] in shown), ("cluster", ""))
    kind = "producer_group" if shown.pop("checks", False) else _KINDS.get(use_case, kind)
    resource = str(shown.pop(argument, ""))
    return kind, resource, " ".join(f"{name}={_text(name, value)}" for name, value in shown.items())


def _fields(values: Mapping[str, object], *, shows_zero: bool) -> Iterator[tuple[str, object]]:
    """Yield the values that are set, with the fields of a struct in its place."""
    changed = values.get("changed")
    for name, value in values.items():
        if isinstance(value, Struct) or dataclasses.is_dataclass(value) or hasattr(value, "_fields"):
            fields = {field: getattr(value, field) for field in field_names(type(value))}
            if isinstance(changed, tuple):
                yield from [(field, each) for field, each in fields.items() if each or field in changed]
            else:
                # Where None means "unchanged", zero is a value.
                yield from _fields(fields, shows_zero=type(value).__name__.endswith("Changes"))
        elif value is not None and name != "changed" and (value or shows_zero or name in _ZERO_IS_A_VALUE):
            yield name, value


def field_names(kind: type) -> tuple[str, ...]:
    """Return the fields of a struct, a dataclass or a named tuple, or nothing for another type."""
    if dataclasses.is_dataclass(kind):
        return tuple(each.name for each in dataclasses.fields(kind))
    return getattr(kind, "__struct_fields__", getattr(kind, "_fields", ()))


def _text(name: str, value: object) -> str:
    if isinstance(value, bytes):
        return value.hex()
    if name in _NAMED_VALUES:
        return _NAMED_VALUES[name](value)
    # Quoted, so that a user's text cannot pose as another argument.
    return json.dumps(value, ensure_ascii=False, default=str)
