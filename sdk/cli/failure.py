"""The CLI's one error type, which decides what is printed and the exit code."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from google.protobuf.message import DecodeError
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

from tallymq.cli.exits import Exit, exit_of_status
from tallymq.exceptions import OVERSIZE, ConfigurationError, TallyError
from tallymq.proto.refusals import BY_NAME, Error

if TYPE_CHECKING:
    import grpc

STATUS_DETAILS = "grpc-status-details-bin"
DOMAIN = "tallymq"


@dataclass
class Failure(Exception):
    """An error to report.

    `definite` is True if the change certainly did not happen, False if it may have, and None for a read.
    `leader_address` is host:port, or empty if unknown.
    """

    exit: Exit
    message: str
    code: str = ""
    name: str = ""
    hint: str = ""
    definite: bool | None = None
    retryable: bool = False
    leader_address: str = ""

    def __str__(self) -> str:
        """Return the message."""
        return self.message

    @property
    def certainty(self) -> str:
        """The sentence about whether it happened, or ""."""
        if self.definite is None:
            return ""
        return "It certainly did not happen." if self.definite else "It may have happened."


class PartlyDone(Failure):
    """Some targets succeeded; each failure has already been printed."""


def refused_here(name: str, message: str = "", *, writes: bool = True) -> Failure:
    """Return the failure for an error of the table that the CLI detects itself. `writes`: a change was requested."""
    row = BY_NAME[name]
    return Failure(
        exit=exit_of_status(row.status),
        message=message or row.message,
        code=row.code,
        name=row.name,
        hint=row.hint,
        definite=row.definite if writes else None,
        retryable=row.retryable,
    )


def failure_of_error(error: TallyError) -> Failure:
    """Return the failure for an error of the SDK."""
    known = BY_NAME.get(error.name)
    code = exit_of_status(known.status) if known else Exit.UNAVAILABLE if error.retryable else Exit.FAILURE
    return Failure(code, error.message, error.code, error.name, error.hint, retryable=error.retryable)


@contextmanager
def usage_errors() -> Iterator[None]:
    """Report a ConfigurationError of the SDK as wrong usage."""
    try:
        yield
    except ConfigurationError as error:
        raise Failure(Exit.USAGE, error.message, hint=error.hint) from None


def failure_of_call(error: grpc.RpcError, *, address: str, writes: bool) -> Failure:
    """Return the failure for a failed call. `writes`: the call requested a change."""
    status = error.code().name if hasattr(error, "code") else "UNKNOWN"
    details = (error.details() if hasattr(error, "details") else "") or ""
    info = error_info(error)
    if info is None:
        return _failure_of_status(status, details, address=address, writes=writes)
    known = BY_NAME.get(info.reason)
    facts = info.metadata
    return Failure(
        exit=exit_of_status(status),
        message=details or (known.message if known else info.reason),
        code=facts.get("code", known.code if known else ""),
        name=info.reason,
        hint=facts.get("hint", known.hint if known else ""),
        definite=_flag(facts.get("definite", "")) if writes else None,
        retryable=_flag(facts.get("retryable", "")),
        leader_address=facts.get("leader_address", ""),
    )


def error_info(error: grpc.RpcError) -> ErrorInfo | None:
    """Return the service's error details, or None if the error comes from a proxy or from gRPC itself."""
    trailers = (error.trailing_metadata() if hasattr(error, "trailing_metadata") else None) or ()
    encoded = [item.value for item in trailers if item.key == STATUS_DETAILS]
    try:
        for detail in Status.FromString(encoded[0]).details if encoded else ():
            info = ErrorInfo()
            if detail.Unpack(info) and info.domain == DOMAIN:
                return info
    except DecodeError:
        return None
    return None


def _flag(text: str) -> bool:
    return text.lower() == "true"


_SENTENCES = {
    "UNAVAILABLE": ("{address} cannot be reached.", "Is a node running there? Compare --server and the TLS options."),
    "DEADLINE_EXCEEDED": ("{address} did not answer in time.", "Try again, or increase --timeout."),
    "UNIMPLEMENTED": ("{address} does not know this call.", "Is it a TallyMQ node of this program's version?"),
    "UNAUTHENTICATED": (
        "{address} could not authenticate this client.",
        "Give a client certificate: --tls-cert, --tls-key.",
    ),
    "PERMISSION_DENIED": ("{address} does not allow this.", "Use a client certificate that has the permission."),
    "RESOURCE_EXHAUSTED": ("The answer is larger than allowed.", "Request fewer items."),
}
# Statuses with which gRPC rejects a call before a handler runs.
_NEVER_RAN = frozenset({"UNIMPLEMENTED", "UNAUTHENTICATED", "PERMISSION_DENIED"})
# The start of gRPC's details when the call was never sent.
_NEVER_SENT = "failed to connect to all addresses"


def _failure_of_status(status: str, details: str, *, address: str, writes: bool) -> Failure:
    if status == "RESOURCE_EXHAUSTED" and details.startswith(OVERSIZE):
        return refused_here(
            Error.BATCH_TOO_LARGE, f"The request is larger than {address} takes ({details}).", writes=writes
        )
    message, hint = _SENTENCES.get(status, ("{address} failed.", "See the log of the node."))
    message = message.format(address=address)
    return Failure(
        exit=exit_of_status(status),
        message=f"{message} ({details})" if details else message,
        name=status,
        hint=hint,
        definite=(status in _NEVER_RAN or details.startswith(_NEVER_SENT)) if writes else None,
        retryable=status in {"UNAVAILABLE", "DEADLINE_EXCEEDED"},
    )
