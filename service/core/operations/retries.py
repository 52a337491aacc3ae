"""Decides for every front whether a call may be repeated after an error that is not definite.

The error table cannot say that: a timeout is harmless for a commit, but the repeat of a publish stores its messages
again unless it has a request id.
"""

from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any

from tallymq.proto.broker_logic.dead_letters import PLACE, Place
from tallymq.service.core.errors import Refused

Fields = Mapping[str, Any]
"""The fields of a request by name. Those that are not set may be missing."""


class Repeat(Enum):
    """What the repeat of a call does if the first attempt took effect: whether it is safe, and the hint."""

    HARMLESS = True, ""
    LEASES_OTHERS = True, "Poll again. Any messages that this call leased are delivered again when their lease ends."
    HAS_NEW_ID = True, "The client's own retries are stored once. Sending the messages anew may store them twice."
    MAY_DUPLICATE = False, "A retry may store the messages twice."
    STORES_AGAIN = False, "A retry may store the messages twice. A request_id or Idempotency-Key makes retries safe."
    STORES_FRAME_AGAIN = False, "A retry may store the frame twice. To make retries safe, give frames an identity."
    ACTS_AGAIN = False, "A retry may have a further effect. Check whether this call took effect before you repeat it."
    LACKS_TOKEN = False, "Its join token is lost. If `tallymq operation list` shows the operation, cancel it first."

    def __init__(self, is_safe: bool, hint: str) -> None:
        self.is_safe = is_safe
        self.hint = hint

    def applied_to(self, error: Refused) -> Refused:
        """Return the error with the hint, `retryable` flag and retry time that hold for such a call."""
        row = error.row
        if row.definite or self is Repeat.HARMLESS:
            return error
        # The hint of a retryable error says to retry, and any other says what to correct.
        text = self.hint if row.retryable else f"{row.hint} {self.hint}"
        return error.amended(hint=text, retryable=row.retryable and self.is_safe)


def _has_request_id(fields: Fields) -> bool:
    return bool(fields.get("request_id"))


def _is_dry_run(fields: Fields) -> bool:
    return bool(fields.get("dry_run"))


def _has_identity(fields: Fields) -> bool:
    return "idempotent" in fields or ("identity" in fields and fields["identity"].instance != 0)


def _is_fixed_page(fields: Fields) -> bool:
    after = fields.get("after", b"")
    return _is_dry_run(fields) or (len(after) == PLACE.size and Place(*PLACE.unpack(after)).stop != 0)


def _never(_fields: Fields) -> bool:
    return False


REPEATS: Mapping[str, tuple[Repeat, Callable[[Fields], bool]]] = {
    "Messaging.Publish": (Repeat.STORES_FRAME_AGAIN, _has_identity),
    "Messaging.Prepare": (Repeat.STORES_FRAME_AGAIN, _has_identity),
    "Messaging.Fetch": (Repeat.LEASES_OTHERS, _never),
    "Broker.Send": (Repeat.STORES_AGAIN, _has_request_id),
    "Broker.Prepare": (Repeat.STORES_AGAIN, _has_request_id),
    "Broker.Receive": (Repeat.LEASES_OTHERS, _never),
    "RocketMQ.SendMessage": (Repeat.HAS_NEW_ID, _never),
    "RocketMQ.ReceiveMessage": (Repeat.LEASES_OTHERS, _never),
    "Remoting.Send": (Repeat.MAY_DUPLICATE, _never),
    "Remoting.ResetOffsets": (Repeat.ACTS_AGAIN, _never),
    "Admin.CloseConnections": (Repeat.ACTS_AGAIN, _never),
    "Admin.ResetGroup": (Repeat.ACTS_AGAIN, lambda fields: _has_request_id(fields) or _is_dry_run(fields)),
    "Admin.DeleteDeadLetters": (Repeat.ACTS_AGAIN, lambda fields: bool(fields.get("until_time_ms"))),
    "Admin.PurgeTopic": (Repeat.ACTS_AGAIN, lambda fields: bool(fields.get("after")) or _is_dry_run(fields)),
    "Admin.RedriveDeadLetters": (Repeat.ACTS_AGAIN, _is_fixed_page),
    "Admin.RedriveUnlessOvertaken": (Repeat.ACTS_AGAIN, _is_fixed_page),
    "Admin.DiscardDeadLetters": (Repeat.ACTS_AGAIN, _is_fixed_page),
    "Admin.RedeliverMessages": (Repeat.ACTS_AGAIN, _never),
    "Admin.RetryMessages": (Repeat.ACTS_AGAIN, _never),
    "Admin.AddNode": (Repeat.LACKS_TOKEN, _is_dry_run),
    "Admin.ReplaceNode": (Repeat.LACKS_TOKEN, _is_dry_run),
}
"""The calls whose repeat is not harmless, each with the test for the requests where it is. HTTP routes name these."""


def for_call(error: Refused, call: str, fields: Fields) -> Refused:
    """Return the error to report for a call, given as SERVICE.METHOD, whose request had these fields."""
    repeat, is_harmless = REPEATS.get(call, (Repeat.HARMLESS, _never))
    return error if is_harmless(fields) else repeat.applied_to(error)
