"""Finds different handlers that consume one topic in one group, and so get only some of its messages each.

The server and `memory://` share this logic. `Handler` and `HandlerConflict` in messaging.proto state its rules.
"""

from collections import OrderedDict
from dataclasses import dataclass
from itertools import combinations

from msgspec import Struct

from tallymq.proto import messaging_pb2 as pb
from tallymq.proto.broker_logic.validation import NAME_BYTES_MAX, check_text

DIGEST_BYTES_MAX = 64
HANDLERS_MAX = 8
"""For one group and topic. Further handlers are ignored."""
CONFLICTS_MAX = 100
LINGER_MS = 10_000
"""How long a handler is remembered after its last consumer has left. A busy consumer reopens its streams often."""
LASTING_MS = 30_000
"""How long differently named handlers share a group before consumers log an error instead of a warning."""
CHANGED_CODE_MS, CHANGED_CODE_LASTING_MS = 600_000, 3_600_000
"""When handlers with one name but different code cause a warning, and an error. Any deployment may edit a handler."""

_Key = tuple[str, str]
"""A group and a topic."""


class Handler(Struct, frozen=True, order=True):
    """The work that a consumer does."""

    name: str
    code_digest: str = ""


class HandlerConflict(Struct, frozen=True):
    """Different handlers that have shared a group on a topic for `duration_ms`."""

    group: str
    topic: str
    handlers: tuple[Handler, ...]
    duration_ms: int
    have_one_name: bool
    """Whether only their code differs, so that they may be versions of one handler."""


@dataclass
class _Stay:
    """The time during which a handler has had consumers, without a gap of `LINGER_MS`."""

    since_ms: int
    consumers: int = 0
    left_ms: int = 0


class LiveHandlers:
    """The handlers that have consumers now, or had some a moment ago. Callers pass the time of a monotonic clock."""

    def __init__(self) -> None:
        self._stays: dict[_Key, dict[Handler, _Stay]] = {}
        self._departed = OrderedDict[tuple[_Key, Handler], _Stay]()
        """The handlers without consumers, in the order in which they left."""

    def join(self, group: str, topic: str, handler: Handler, now_ms: int) -> bool:
        """Count a consumer of a handler. Return whether it was counted, in which case `leave` must follow."""
        self._forget_departed(now_ms)
        stays = self._stays.setdefault((group, topic), {})
        if handler not in stays and len(stays) >= HANDLERS_MAX:
            return False
        stays.setdefault(handler, _Stay(now_ms)).consumers += 1
        self._departed.pop(((group, topic), handler), None)
        return True

    def leave(self, group: str, topic: str, handler: Handler, now_ms: int) -> None:
        """Stop counting a consumer."""
        stay = self._stays[group, topic][handler]
        stay.consumers -= 1
        if not stay.consumers:
            stay.left_ms = now_ms
            self._departed[(group, topic), handler] = stay

    def conflict(self, group: str, topic: str, now_ms: int) -> HandlerConflict | None:
        """Return the conflict in a group on a topic, if there is one."""
        self._forget_departed(now_ms)
        by_name: dict[tuple[Handler, Handler], int] = {}
        by_code: dict[tuple[Handler, Handler], int] = {}
        for (one, first), (other, second) in combinations(self._stays.get((group, topic), {}).items(), 2):
            if (shared_ms := _shared_ms(first, second, now_ms)) is None:
                continue
            if not _is_same_name(one.name, other.name):
                by_name[one, other] = shared_ms
            elif len({one.code_digest, other.code_digest} - {""}) > 1 and shared_ms >= CHANGED_CODE_MS:
                by_code[one, other] = shared_ms
        if not (pairs := by_name or by_code):
            return None
        handlers = tuple(sorted({handler for pair in pairs for handler in pair}))
        return HandlerConflict(group, topic, handlers, max(pairs.values()), have_one_name=not by_name)

    def conflicts(self, now_ms: int, group: str = "") -> list[HandlerConflict]:
        """Return the conflicts of one group, or of all groups, longest first."""
        keys = [key for key, stays in self._stays.items() if len(stays) > 1 and group in ("", key[0])]
        found = [conflict for key in keys if (conflict := self.conflict(*key, now_ms))]
        return sorted(found, key=lambda conflict: -conflict.duration_ms)[:CONFLICTS_MAX]

    def _forget_departed(self, now_ms: int) -> None:
        while self._departed and next(iter(self._departed.values())).left_ms + LINGER_MS <= now_ms:
            (key, handler), _ = self._departed.popitem(last=False)
            del self._stays[key][handler]
            if not self._stays[key]:
                del self._stays[key]


def _shared_ms(first: _Stay, second: _Stay, now_ms: int) -> int | None:
    """Return for how long two stays overlap, or None if one had ended when the other began."""
    ends_ms = [stay.left_ms for stay in (first, second) if not stay.consumers]
    shared_ms = min(ends_ms, default=now_ms) - max(first.since_ms, second.since_ms)
    return None if ends_ms and shared_ms <= 0 else shared_ms


def _is_same_name(one: str, other: str) -> bool:
    """Ignore a missing prefix: how much of its package a program knows depends on how it was started."""
    return f".{one}".endswith(f".{other}") or f".{other}".endswith(f".{one}")


def handler_of(start: pb.SubscribeStart) -> Handler | None:
    """Decode the handler that a subscription states, if it states one. Raises Refused."""
    if not start.HasField("handler"):
        return None
    check_text(start.handler.name, 1, NAME_BYTES_MAX, "handler.name")
    check_text(start.handler.code_digest, 0, DIGEST_BYTES_MAX, "handler.code_digest")
    return Handler(printable(start.handler.name), printable(start.handler.code_digest))


def printable(text: str) -> str:
    """Keep one consumer from putting line breaks or terminal commands into the logs of the others."""
    return "".join(character if character.isprintable() else "?" for character in text)


def conflict_message(conflict: HandlerConflict) -> pb.HandlerConflict:
    """Encode a conflict, with the text that consumers log and operators read."""
    return pb.HandlerConflict(
        consumer_group=conflict.group,
        topic=conflict.topic,
        handlers=[pb.Handler(name=each.name, code_digest=each.code_digest) for each in conflict.handlers],
        duration_ms=conflict.duration_ms,
        is_lasting=conflict.duration_ms >= (CHANGED_CODE_LASTING_MS if conflict.have_one_name else LASTING_MS),
        message=_explanation(conflict),
    )


def _explanation(conflict: HandlerConflict) -> str:
    if conflict.have_one_name:
        kind = "Handlers with one name but different code"
        names = [f"{each.name} (code {each.code_digest})" for each in conflict.handlers]
    else:
        kind, names = "Different handlers", list(dict.fromkeys(each.name for each in conflict.handlers))
    return (
        f"{kind} consume topic {conflict.topic} in group {conflict.group}: {' and '.join(names)}. A group gives each "
        "message to only one of its consumers, so each handler misses the messages that another one gets. If they do "
        "different work, give each a group of its own (group= for a consumer, --group for a sink). If they do the "
        "same work, give them the same name. If a deployment is replacing one with the other, this ends when the "
        "last old process stops."
    )
