"""The TallyMQ client: transactional producers and consumers, blocking (`Tally`) or for asyncio (`AsyncTally`).

Design rules:
    - Every error says whether the operation certainly did not happen (`exceptions`).
    - A transaction stores its half messages, writes marker rows, commits the database, and then sends the decision.
      `_runtime.sending` implements these steps, and is the best place to start reading.
    - The messages of concurrent callers are batched into frames, which are requests to one shard (`_produce.batcher`).
    - Importing this package is cheap: each name is imported on first use.

The API:
    - `client`, `aio`: the two clients. `receiving`, `types` and `exceptions` have what they return and raise.
    - `admin`, `doctor`: administration from code, and the checks of a database's setup.
    - `sagas`, `django`, `celery`, `tracing`: sagas, and the integrations.
    - `memory`: a broker for tests. `databases`: the SQL of the client's tables.

The implementation:
    - `_runtime` assembles a client from `_produce`, `_consume`, `_transactions`, `_outbox`, `_inbox` and `_pruning`.
    - `_transport` reaches the broker. `_db` reaches the application's database, with `_sqlalchemy` for that library.
    - `_shared` has the work behind `admin` that the server shares. `_base` has what every part uses.
    - `cli` is the command line. `_relay` and `_sink` implement its commands `relay` and `sink`.
"""

from tallymq._base.extensions import register as _register

# Defined here because importing `typing` would take longer than the rest of this file.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from tallymq.aio import AsyncHalf, AsyncTally, AsyncTransaction
    from tallymq.client import Half, Tally, Transaction
    from tallymq.exceptions import (
        AlreadyCommitted,
        AlreadyDecided,
        AlreadyRolledBack,
        ClosedError,
        ConfigurationError,
        DecodeError,
        FilterConflict,
        ForkedHandleError,
        HandleExpired,
        IllegalFilter,
        OutcomeUnknown,
        Refused,
        SagaExists,
        StaleAttempt,
        TallyError,
        Unavailable,
        UnknownTopic,
    )
    from tallymq.receiving import AsyncReceivedMessage, AsyncReceiver, ReceivedMessage, Receiver
    from tallymq.sagas.coordinator import SagaResult
    from tallymq.sagas.definition import AsyncSaga, Saga
    from tallymq.sagas.progress import Step
    from tallymq.types import (
        Decision,
        Decline,
        DeliveryPath,
        HalfMessage,
        Health,
        Message,
        Postpone,
        Receipt,
        Reject,
        Retry,
        RetryLater,
        RunningHandler,
        Tls,
    )

_register("memory transport", "tallymq.memory.broker")
_register("sqlalchemy sources", "tallymq._sqlalchemy.sources")
_register("sqlalchemy adapter", "tallymq._sqlalchemy.adapter")
_register("django adapter", "tallymq.django.adapter")

_HOMES = {
    "aio": ("AsyncHalf", "AsyncTally", "AsyncTransaction"),
    "client": ("Half", "Tally", "Transaction"),
    "exceptions": (
        "AlreadyCommitted",
        "AlreadyDecided",
        "AlreadyRolledBack",
        "ClosedError",
        "ConfigurationError",
        "DecodeError",
        "FilterConflict",
        "ForkedHandleError",
        "HandleExpired",
        "IllegalFilter",
        "OutcomeUnknown",
        "Refused",
        "SagaExists",
        "StaleAttempt",
        "TallyError",
        "Unavailable",
        "UnknownTopic",
    ),
    "receiving": ("AsyncReceivedMessage", "AsyncReceiver", "ReceivedMessage", "Receiver"),
    "sagas.coordinator": ("SagaResult",),
    "sagas.definition": ("AsyncSaga", "Saga"),
    "sagas.progress": ("Step",),
    "types": (
        "Decision",
        "Decline",
        "DeliveryPath",
        "HalfMessage",
        "Health",
        "Message",
        "Postpone",
        "Receipt",
        "Reject",
        "Retry",
        "RetryLater",
        "RunningHandler",
        "Tls",
    ),
}
_HOME_OF = {name: home for home, names in _HOMES.items() for name in names}

__all__ = [
    "AsyncReceivedMessage",
    "AsyncReceiver",
    "ReceivedMessage",
    "Receiver",
    "AlreadyCommitted",
    "AlreadyDecided",
    "AlreadyRolledBack",
    "AsyncHalf",
    "AsyncSaga",
    "AsyncTally",
    "AsyncTransaction",
    "ClosedError",
    "ConfigurationError",
    "Decision",
    "Decline",
    "DecodeError",
    "DeliveryPath",
    "FilterConflict",
    "ForkedHandleError",
    "Half",
    "HalfMessage",
    "HandleExpired",
    "Health",
    "IllegalFilter",
    "Message",
    "OutcomeUnknown",
    "Postpone",
    "Receipt",
    "Refused",
    "Reject",
    "Retry",
    "RetryLater",
    "RunningHandler",
    "Saga",
    "SagaExists",
    "SagaResult",
    "StaleAttempt",
    "Step",
    "Tally",
    "TallyError",
    "Tls",
    "Transaction",
    "Unavailable",
    "UnknownTopic",
]


def __getattr__(name: str) -> Any:  # noqa: ANN401 - any of the exported classes
    if name not in _HOME_OF and name != "admin":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    import importlib

    if name == "admin":
        return importlib.import_module("tallymq.admin")
    value = getattr(importlib.import_module(f"tallymq.{_HOME_OF[name]}"), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted([*globals(), *__all__])
