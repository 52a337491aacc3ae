"""The client's errors. Each says whether the operation certainly did not happen, and what to do next.

TallyError
 +- ConfigurationError   invalid use or setup; nothing was sent
 +- ForkedHandleError    a handle from before a fork was used after it
 +- ClosedError          the client is closed
 +- Refused              the broker rejected the request; one subclass per error code (UnknownTopic, ...)
 |   +- AlreadyDecided   AlreadyCommitted, AlreadyRolledBack: the first decision is final
 +- Unavailable          no node or leader was reached in time; it certainly did not happen
 +- OutcomeUnknown       sent, but not answered in time; it may have happened
 +- StaleAttempt         a later delivery of the same key has been handled already
 +- SagaExists           a saga with this id was started before
 +- DecodeError          a body cannot be decoded as requested
"""

from collections.abc import Callable

from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import BY_NAME, CLIENT_BY_NAME, REFUSALS, Error, Refusal

OVERSIZE = "SERVER: Received message larger than max"
"""The start of gRPC's error for an oversized request. It carries no error code of ours; the request did not run."""


class TallyError(Exception):
    """The base class of the client's errors.

    Attributes:
        code: A stable code, which `tallymq explain CODE` describes.
        name: A stable name, such as "UNKNOWN_TOPIC".
        message: What happened.
        hint: What to do next.
        definite: True if the operation certainly did not happen. False once any attempt may have arrived, also if a
            later attempt was rejected.
        retryable: True if it is safe to repeat the same call, and it may then succeed.

    Example:
        try:
            tally.publish("transfers", body)
        except TallyError as error:
            log.warning("%s (may have been stored: %s)", error, not error.definite)
    """

    code = "TMQ-SDK-000"
    name = "TALLY_ERROR"
    definite = True
    retryable = False
    hint = ""

    def __init__(self, message: str, *, hint: str | None = None) -> None:
        self.message = message
        if hint is not None:
            self.hint = hint
        super().__init__(message)

    def __str__(self) -> str:
        text = f"{self.message} [{self.code}]"
        return f"{text} {self.hint}" if self.hint else text


def _row[ErrorT: TallyError](row: Refusal) -> Callable[[type[ErrorT]], type[ErrorT]]:
    """Return a class decorator that copies the attributes from a row of the error table."""

    def fill(error_class: type[ErrorT]) -> type[ErrorT]:
        error_class.code, error_class.name, error_class.hint = row.code, row.name, row.hint
        error_class.definite, error_class.retryable = row.definite, row.retryable
        return error_class

    return fill


@_row(CLIENT_BY_NAME["CONFIGURATION_ERROR"])
class ConfigurationError(TallyError):
    """The client is used or set up in a way that cannot work. Nothing was sent."""


@_row(CLIENT_BY_NAME["FORKED_HANDLE"])
class ForkedHandleError(TallyError):
    """A transaction, half message or used AsyncTally from before a fork was used after it."""


@_row(CLIENT_BY_NAME["CLOSED"])
class ClosedError(TallyError):
    """The client was closed."""


@_row(CLIENT_BY_NAME["UNAVAILABLE"])
class Unavailable(TallyError):
    """No node, or no leader of the shard, was reached before the timeout. The operation certainly did not happen."""


@_row(CLIENT_BY_NAME["OUTCOME_UNKNOWN"])
class OutcomeUnknown(TallyError):
    """The request was sent but not answered in time, so it may have taken effect.

    A half message whose prepare ended this way is rolled back by its check. A decision can safely be repeated. A
    publish without a `request_id` is not `retryable`: repeating the call stores a new message, which may be a
    duplicate.
    """


@_row(CLIENT_BY_NAME["STALE_ATTEMPT"])
class StaleAttempt(TallyError):
    """A delivery reached its handler after a delivery of the same key with a higher fencing token was handled.

    The consumer was paused or delayed past its lease. The database was not changed. Handlers never see this error: it
    is the reason recorded when the message is returned, if its lease turns out to be still valid.
    """


@_row(CLIENT_BY_NAME["SAGA_EXISTS"])
class SagaExists(TallyError):
    """A saga with this name and id was started before. No second one was started."""


@_row(CLIENT_BY_NAME["DECODE_ERROR"])
class DecodeError(TallyError):
    """A message body cannot be decoded as requested."""


class Refused(TallyError):
    """The broker rejected the request. Each error code has a subclass.

    Attributes:
        leader_address: The leader's address, set only with NOT_LEADER.
        retry_after_s: How long to wait before a retry, if the broker gave a time; otherwise 0.
        topic: With `retry_after_s`, the topic that must wait.
    """

    retry_after_s = 0.0
    topic = ""

    def __init__(self, message: str, *, hint: str | None = None, leader_address: str = "") -> None:
        self.leader_address = leader_address
        super().__init__(message, hint=hint)


class AlreadyDecided(Refused):
    """The transaction already has the opposite decision. The first decision is final."""


@_row(CLIENT_BY_NAME["MEMORY_FULL"])
class MemoryFull(Refused):
    """The in-memory broker (`memory://`) is full. Nothing was stored."""


class SimulatedCrash(BaseException):
    """Raised at the point where a test told the in-memory broker to simulate a crash.

    It is not an `Exception`, so `except Exception` blocks do not run, just as after a real kill.

    Example:
        broker.crash_after("database_commit")
        with pytest.raises(SimulatedCrash):
            transfer(tally)
    """


def _class_name(row: Refusal) -> str:
    return row.name.title().replace("_", "")


def _error_class(row: Refusal) -> type[Refused]:
    base: type[Refused] = AlreadyDecided if row.name.startswith("ALREADY_") else Refused
    fields = {"__doc__": row.message, "__module__": __name__}
    return _row(row)(type(_class_name(row), (base,), fields))


REFUSAL_CLASSES: dict[str, type[Refused]] = {
    row.name: _error_class(row) for row in REFUSALS if row.name != Error.OUTCOME_UNKNOWN
}
"""The exception class for each error name. OUTCOME_UNKNOWN is defined above."""
REFUSAL_CLASSES[MemoryFull.name] = MemoryFull

HandleExpired = REFUSAL_CLASSES[Error.HANDLE_EXPIRED]
WrongHandle = REFUSAL_CLASSES[Error.WRONG_HANDLE]
AlreadyCommitted = REFUSAL_CLASSES[Error.ALREADY_COMMITTED]
AlreadyRolledBack = REFUSAL_CLASSES[Error.ALREADY_ROLLED_BACK]
ForeignHandle = REFUSAL_CLASSES[Error.FOREIGN_HANDLE]
FilterConflict = REFUSAL_CLASSES[Error.FILTER_CONFLICT]
IllegalFilter = REFUSAL_CLASSES[Error.ILLEGAL_FILTER]
UnknownTopic = REFUSAL_CLASSES[Error.UNKNOWN_TOPIC]


def refusal_error(name: str, message: str = "", hint: str = "", leader_address: str = "") -> TallyError:
    """Return the exception for an error name. A name that this version does not know gives a plain `Refused`."""
    known = BY_NAME.get(name)
    if name == Error.OUTCOME_UNKNOWN:
        return OutcomeUnknown(message or (known.message if known else name), hint=hint or None)
    error_class = REFUSAL_CLASSES.get(name, Refused)
    text = message or (known.message if known else name)
    return error_class(text, hint=hint or None, leader_address=leader_address)


def error_of_refusal(refusal: messaging_pb2.Refusal) -> TallyError:
    """Return the exception for a `tallymq.v1.Refusal` message."""
    error = refusal_error(refusal.name, refusal.message, refusal.hint, refusal.leader_address)
    if refusal.retry_after_ms and isinstance(error, Refused):
        error.retry_after_s, error.topic = refusal.retry_after_ms / 1_000, refusal.topic
    if refusal.name not in BY_NAME:
        error.code, error.name, error.retryable = refusal.code, refusal.name, refusal.retryable
    # A server that has retried the call may know that an earlier attempt arrived, whatever the error table says.
    error.definite &= refusal.definite
    if not error.definite:
        # The server also knows whether repeating this particular call is safe.
        error.retryable &= refusal.retryable
    return error


def __getattr__(name: str) -> type[Refused]:
    for error_class in REFUSAL_CLASSES.values():
        if error_class.__name__ == name:
            return error_class
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
