"""Converts a `Refused` to a gRPC status with details."""

import asyncio
from typing import Any, NoReturn

import grpc
from google.rpc import error_details_pb2, status_pb2

from tallymq.service.core.errors import Refused

DETAILS_KEY = "grpc-status-details-bin"
DOMAIN = "tallymq"
STATUS: dict[str, grpc.StatusCode] = {code.name: code for code in grpc.StatusCode}
NOT_DEFINITE = " [not definite]"
UNSENT = 'Failed "execute_batch"'
"""The start of gRPC's error text when a send failed because the client disconnected."""


def to_status(refused: Refused, *, full_text: bool = False) -> status_pb2.Status:
    """Return an error as a `google.rpc.Status` with one ErrorInfo, and a RetryInfo if it has a retry time.

    With `full_text`, the message also has the code, the name and the hint, for clients that do not decode details.
    """
    row = refused.row
    text = refused.message
    if full_text:
        text = f"{row.code} {row.name}: {text}{'' if row.definite else NOT_DEFINITE} {row.hint}"
    info = error_details_pb2.ErrorInfo(
        reason=row.name,
        domain=DOMAIN,
        metadata={
            "code": row.code,
            "definite": "true" if row.definite else "false",
            "retryable": "true" if row.retryable else "false",
            "hint": row.hint,
            "leader_address": refused.leader_address,
        },
    )
    if refused.time_ms:
        info.metadata["time_ms"] = str(refused.time_ms)
    if refused.retry_after_ms:
        info.metadata.update(retry_after_ms=str(refused.retry_after_ms), topic=refused.topic)
    status = status_pb2.Status(code=STATUS[row.status].value[0], message=text)
    status.details.add().Pack(info)
    if refused.retry_after_ms:
        retry = error_details_pb2.RetryInfo()
        retry.retry_delay.FromMilliseconds(refused.retry_after_ms)
        status.details.add().Pack(retry)
    return status


async def abort(context: grpc.aio.ServicerContext[Any, Any], refused: Refused, *, full_text: bool = False) -> NoReturn:
    """End a call with an error."""
    status = to_status(refused, full_text=full_text)
    metadata = ((DETAILS_KEY, status.SerializeToString()),)
    try:
        await context.abort(STATUS[refused.row.status], status.message, trailing_metadata=metadata)
    except grpc.aio.InternalError as error:
        if not str(error).startswith(UNSENT):
            # gRPC did not try to send the status, so the client may still be waiting. Let that be logged.
            raise
        # The client disconnected first, as some do when a busy node stops. End the call as gRPC does for such clients;
        # its own error would log a traceback each time.
        raise asyncio.CancelledError from None
    raise AssertionError("abort returned")
