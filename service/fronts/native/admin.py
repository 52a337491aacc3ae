"""The gRPC service of proto/admin.proto."""

from functools import partial

from google.protobuf.message_factory import GetMessageClass

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.api import Core
from tallymq.service.fronts.admin.handlers import Admin
from tallymq.service.fronts.grpc.calls import Calls, GenericHandler
from tallymq.service.fronts.grpc.fields import REQUEST_BYTES_MAX, WAITING_REQUEST_BYTES_MAX

SERVICE = "tallymq.v1.Admin"
MIRROR_READ_BYTES_MAX = 48 << 10
"""Enough for the checkpoints of 1,024 queues."""
_REQUEST_BYTES_MAX = {
    "Browse": WAITING_REQUEST_BYTES_MAX,
    "FindMessages": WAITING_REQUEST_BYTES_MAX,
    "TraceQueue": WAITING_REQUEST_BYTES_MAX,
    "TraceTransactions": WAITING_REQUEST_BYTES_MAX,
    "BrowseForMirror": MIRROR_READ_BYTES_MAX,
}
_READS = (
    *("Browse", "BrowseDeadLetters", "BrowseForMirror", "FindMessages", "GetMessage", "GetTransaction"),
    *("ListDeadLetters", "ListDelayedMessages", "ListRetainedMessages", "ListTransactions", "ScanGroup"),
    *("ListUnfinishedMessages", "TraceQueue", "TraceTransactions"),
)
"""The methods that change nothing and whose replies carry messages or their keys."""


def handler(admin: Admin, core: Core, browses_max: int) -> GenericHandler:
    """Return the handler to register with a gRPC server. `browses_max` limits concurrent Browse calls."""
    limits = {"Browse": browses_max, "BrowseForMirror": browses_max}
    # Calls without a credential are let through: a joining node has none, and the audit log must name the change that
    # an unauthenticated caller attempted.
    calls = Calls(SERVICE, core, limits, serves_strangers=True, reads=_READS)
    for method in pb.DESCRIPTOR.services_by_name["Admin"].methods:
        bytes_max = _REQUEST_BYTES_MAX.get(method.name, REQUEST_BYTES_MAX)
        calls.unary(
            method.name, GetMessageClass(method.input_type), partial(admin.answer, method.name), bytes_max=bytes_max
        )
    return calls.handler()
