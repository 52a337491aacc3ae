"""Which arguments of a call the audit log shows. A new argument is left out until it is listed here."""

import dataclasses
import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from tallymq.proto import admin_pb2
from tallymq.proto.broker_logic.topics import TopicChanges
from tallymq.service.core.operations.model import Arguments, Audit
from tallymq.txn.model.access import AuthMode
from tallymq.txn.model.types import TopicClass

RECORDED = frozenset(
    {
        *("name", "topic", "group", "queue", "node", "number", "by", "zone", "zones", "operator", "reason"),
        *("shard_count", "replication_factor", "erasure_id"),
        *("servers", "topics", "groups"),
        *("server", "address", "protocol", "user", "tenant", "client_id"),
        *("queue_count", "retention_ms", "retention_bytes", "ordered_by_key", "priority", "dedup_window_ms"),
        *("topic_class", "max_rate", "paused", "attempts_max", "lease_ms", "backoff_ms_min", "backoff_ms_max"),
        *("dead_letters_kept_ms", "max_rate_per_hour", "session_id", "tenant"),
        *("expires_after_ms", "tags", "where", "changed", "create", "to", "time_ms", "offset", "reapply", "spread"),
        *("url", "checks", "concurrency", "timeout_ms", "overlap_ms", "start_at_latest", "start_at_ms"),
        *("until_time_ms", "message_id", "transaction_id", "commit", "token_lifetime_ms"),
        *("client_address", "peer_address", "version", "changes", "grants", "mode", "administrator", "id", "key_id"),
        *("expires_ms", "kind", "skip_held", "include_overtaken", "include_second_copies", "beside", "ignore_case"),
        *("delayed", "since_time_ms", "before_time_ms", "first_offset", "end_offset", "like", "until_offset"),
        "more_message_ids",
        "database",
    }
)
"""The arguments, and fields of arguments, that a record shows. None of them may hold a secret or a message body."""

_NAMED_VALUES: dict[str, Callable[[Any], str]] = {
    "to": lambda value: admin_pb2.ResetTo.Name(value).removeprefix("RESET_TO_").lower(),
    "topic_class": lambda value: TopicClass(value).name.lower(),
    "mode": lambda value: AuthMode(value).name.lower(),
    "grants": lambda grants: ",".join(f"{each.permission}:{each.kind}:{each.pattern}".rstrip(":") for each in grants),
    "zones": lambda zones: ",".join(f"{each.node}:{_text(each.zone)}" for each in zones),
    # The count comes first, because a record has room for only some of the ids.
    "more_message_ids": lambda ids: f"{len(ids)}:{','.join(each.hex() for each in ids)}",
    "changes": lambda changes: ",".join(f"{name}:{value}" for name, value in changes.items()),
}
"""How to show values that a use case has validated by the time it acts."""
_ZERO_IS_A_VALUE = frozenset({"commit", "number", "queue", "mode", "overlap_ms"})


def describe(audit: Audit, arguments: Arguments) -> tuple[str, str, str]:
    """Return the kind and name of a call's resource, and the text of its other arguments."""
    shown = {name: value for name, value in _fields(arguments, shows_zero=False) if name in RECORDED}
    kind = "producer_group" if shown.pop("checks", False) else audit.kind
    resource, formats = str(shown.pop(audit.argument, "")), {**_NAMED_VALUES, **audit.formats}
    return kind, resource, " ".join(f"{name}={formats.get(name, _text)(value)}" for name, value in shown.items())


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
                yield from _fields(fields, shows_zero=isinstance(value, TopicChanges))
        elif value is not None and name != "changed" and (value or shows_zero or name in _ZERO_IS_A_VALUE):
            yield name, value


def field_names(kind: type) -> tuple[str, ...]:
    """Return the fields of a struct, a dataclass or a named tuple, or nothing for another type."""
    if dataclasses.is_dataclass(kind):
        return tuple(each.name for each in dataclasses.fields(kind))
    return getattr(kind, "__struct_fields__", getattr(kind, "_fields", ()))


def _text(value: object) -> str:
    if isinstance(value, bytes):
        return value.hex()
    # Quoted, so that a user's text cannot pose as another argument.
    return json.dumps(value, ensure_ascii=False, default=str)
