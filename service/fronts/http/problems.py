"""Converts a `Refused` to an RFC 9457 problem document."""

import math
from collections.abc import Iterable

import msgspec
from aiohttp import web

from tallymq.service.core.errors import Error, Refused

PROBLEM_TYPE = "application/problem+json"
RETRY_AFTER_S = 1

_BY_GRPC_STATUS = {
    "INVALID_ARGUMENT": 400,
    "OUT_OF_RANGE": 400,
    "UNAUTHENTICATED": 403,  # 401 would need a challenge, and HTTP has none for client certificates.
    "PERMISSION_DENIED": 403,
    "NOT_FOUND": 404,
    "ALREADY_EXISTS": 409,
    "ABORTED": 409,
    "FAILED_PRECONDITION": 409,
    "RESOURCE_EXHAUSTED": 429,
    "INTERNAL": 500,
    "DATA_LOSS": 500,
    "UNIMPLEMENTED": 501,
    "UNAVAILABLE": 503,
    "DEADLINE_EXCEEDED": 504,
}
_BY_NAME = {
    Error.UNAUTHENTICATED: 401,
    Error.METHOD_NOT_ALLOWED: 405,
    Error.REQUEST_TOO_SLOW: 408,
    Error.BATCH_TOO_LARGE: 413,
    Error.REQUEST_TOO_LARGE: 413,
    Error.UNSUPPORTED_MEDIA_TYPE: 415,
    Error.UNKNOWN_HOST: 421,
    Error.REQUEST_HEAD_TOO_LARGE: 431,
    Error.DISK_FULL: 507,
}


class Problem(msgspec.Struct):
    """An error. `definite`: the request certainly had no effect. `retryable`: it is safe and useful to resend it."""

    type: str
    title: str
    status: int
    detail: str
    code: str
    name: str
    hint: str
    definite: bool
    retryable: bool


class MethodNotAllowed(Refused):
    """The path exists, but only for other methods."""

    def __init__(self, allowed: Iterable[str]) -> None:
        self.allowed = ", ".join(sorted(allowed))
        super().__init__(Error.METHOD_NOT_ALLOWED, f"allowed: {self.allowed}")


def status_of(refused: Refused) -> int:
    """Return the HTTP status of an error."""
    return _BY_NAME.get(refused.name) or _BY_GRPC_STATUS[refused.row.status]


def problem_document(refused: Refused) -> bytes:
    """Return the body of an error response."""
    row = refused.row
    problem = Problem(
        type=f"urn:tallymq:error:{row.code}",
        title=row.name.replace("_", " ").capitalize(),
        status=status_of(refused),
        detail=refused.message,
        code=row.code,
        name=row.name,
        hint=row.hint,
        definite=row.definite,
        retryable=row.retryable,
    )
    return msgspec.json.encode(problem) + b"\n"


def problem_response(refused: Refused) -> web.Response:
    """Return the response to a failed request."""
    retry_after_s = max(RETRY_AFTER_S, math.ceil(refused.retry_after_ms / 1_000))
    headers = {"Retry-After": str(retry_after_s)} if refused.row.retryable else {}
    if refused.name == Error.UNAUTHENTICATED:
        # Not Basic: a browser would ask for a key, and then send it along with requests that other sites cause.
        headers["WWW-Authenticate"] = 'Bearer realm="TallyMQ"'
    if isinstance(refused, MethodNotAllowed):
        headers["Allow"] = refused.allowed
    return web.Response(
        status=status_of(refused), body=problem_document(refused), content_type=PROBLEM_TYPE, headers=headers
    )


def malformed(detail: str) -> Refused:
    """Return MALFORMED_REQUEST with texts for HTTP. The table's texts speak of protobuf."""
    return Refused(
        Error.MALFORMED_REQUEST,
        detail,
        message="The request is not valid for this call.",
        hint="Correct what the message names; /openapi.json describes every call.",
    )
