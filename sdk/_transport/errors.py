"""The ways in which a call fails, and the conversion between gRPC statuses and the client's errors."""

import asyncio
from typing import NamedTuple

from google.rpc import error_details_pb2
from grpclib.const import Status
from grpclib.exceptions import GRPCError, ProtocolError, StreamTerminatedError
from h2.exceptions import ProtocolError as Http2Error

from tallymq.exceptions import (
    OVERSIZE,
    OutcomeUnknown,
    Refused,
    TallyError,
    Unavailable,
    error_of_refusal,
    refusal_error,
)
from tallymq.proto import messaging_pb2
from tallymq.proto.refusals import Error

UNAUTHENTICATED = "UNAUTHENTICATED"
PERMISSION_DENIED = "PERMISSION_DENIED"
DENIED = frozenset((UNAUTHENTICATED, PERMISSION_DENIED))
PROXY_OVERSIZE = "Received :status = '413'"
"""grpclib's text for that HTTP status."""
PROXY_OVERSIZE_HINT = "Lift the proxy's size limit (nginx: `client_max_body_size 0;`), or send smaller messages."

BROKEN = (OSError, StreamTerminatedError, ProtocolError, Http2Error, TimeoutError, asyncio.IncompleteReadError)
"""The exceptions that mean a lost connection."""


class Unreachable(ConnectionError):
    """No connection could be made, so nothing was sent. The text is a full message that names the address."""


class CredentialReplaced(Unavailable):
    """The broker rejected a stream's credential, and the client has a newer one for the next stream."""


class StreamCut(ConnectionError):
    """The peer reset a stream without a status. nginx does that once a stream's requests exceed its size limit."""


def _is_ours(detail: object) -> bool:
    return isinstance(detail, error_details_pb2.ErrorInfo) and detail.domain == "tallymq"


def error_of_status(error: GRPCError) -> TallyError:
    """Convert a gRPC status to a TallyError, by its error details.

    A status without them comes from gRPC or a proxy, and says nothing of what the node did: nginx answers 502 also if
    only the reply was lost. The exception is a size limit, since a node runs only requests that arrive whole.
    """
    for detail in error.details or ():
        if _is_ours(detail):
            facts = detail.metadata
            return error_of_refusal(
                messaging_pb2.Refusal(
                    code=facts.get("code", ""),
                    name=detail.reason,
                    message=error.message or "",
                    hint=facts.get("hint", ""),
                    definite=facts.get("definite", "").lower() == "true",
                    retryable=facts.get("retryable", "").lower() == "true",
                    leader_address=facts.get("leader_address", ""),
                    retry_after_ms=int(wait_ms) if (wait_ms := facts.get("retry_after_ms", "")).isdecimal() else 0,
                    topic=facts.get("topic", ""),
                )
            )
    if error.status is Status.RESOURCE_EXHAUSTED and (error.message or "").startswith(OVERSIZE):
        return refusal_error(Error.BATCH_TOO_LARGE, f"The request is larger than the broker takes: {error.message}.")
    if error.message == PROXY_OVERSIZE:
        message = "A proxy between the client and the node rejected the request as too large (HTTP status 413)."
        return refusal_error(Error.BATCH_TOO_LARGE, message, PROXY_OVERSIZE_HINT)
    return OutcomeUnknown(f"{error.status.name}: {error.message or 'no details'}")


def too_old(message: str) -> TallyError:
    """Return the error for a server that lacks something which this client needs."""
    return refusal_error(Error.UPGRADE_UNFINISHED, message, "Upgrade all nodes and gateways first, then the clients.")


def is_unimplemented(error: BaseException | None) -> bool:
    """Return whether the node is of a version that does not have the method."""
    return isinstance(error, TallyError) and error.message.startswith("UNIMPLEMENTED:")


class CallStatus(NamedTuple):
    """How a call ended. `is_refusal`: with an error of the table. `is_lost`: with its connection."""

    name: str
    details: str
    is_refusal: bool = False
    is_lost: bool = False


def status_of(error: TallyError) -> CallStatus | None:
    """Return the gRPC status behind an error of `NodeChannel.unary`; None if the call was not sent."""
    cause = error.__cause__
    if isinstance(cause, GRPCError):
        is_refusal = isinstance(error, Refused) or any(map(_is_ours, cause.details or ()))
        return CallStatus(cause.status.name, cause.message or "", is_refusal)
    if isinstance(error, Unavailable) or not isinstance(cause, BROKEN):
        return None
    if isinstance(cause, TimeoutError):
        return CallStatus("DEADLINE_EXCEEDED", "")
    return CallStatus("UNAVAILABLE", str(cause), is_lost=True)
