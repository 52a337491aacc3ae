"""RocketMQ's status codes, which travel in the reply rather than as the gRPC status."""

from tallymq.proto import rocketmq_pb2 as pb
from tallymq.service.core.errors import Error, Refused
from tallymq.service.fronts.grpc.status import NOT_DEFINITE

OK = pb.Status(code=pb.OK, message="OK")

_NAMES_BY_CODE: dict[pb.Code, tuple[str, ...]] = {
    pb.BAD_REQUEST: (Error.ALREADY_VISIBLE,),
    pb.TOPIC_NOT_FOUND: (Error.UNKNOWN_TOPIC, Error.TOPIC_DELETING),
    pb.CONSUMER_GROUP_NOT_FOUND: (Error.UNKNOWN_GROUP, Error.GROUP_DELETING),
    pb.ILLEGAL_MESSAGE_TAG: (Error.TAG_TOO_LONG,),
    pb.ILLEGAL_MESSAGE_KEY: (Error.ILLEGAL_SEARCH_KEYS,),
    pb.ILLEGAL_MESSAGE_GROUP: (Error.KEY_TOO_LONG, Error.KEY_MISSING),
    pb.ILLEGAL_MESSAGE_PROPERTY_KEY: (Error.ILLEGAL_HEADER_NAME,),
    pb.ILLEGAL_MESSAGE_ID: (Error.REQUEST_ID_REUSED,),
    pb.ILLEGAL_DELIVERY_TIME: (Error.DELIVERY_TIME_TOO_FAR,),
    pb.ILLEGAL_FILTER_EXPRESSION: (Error.ILLEGAL_FILTER, Error.FILTER_CONFLICT),
    pb.INVALID_TRANSACTION_ID: (Error.ILLEGAL_TRANSACTION_ID, Error.HANDLE_EXPIRED, Error.WRONG_HANDLE),
    pb.INVALID_RECEIPT_HANDLE: (Error.ILLEGAL_RECEIPT, Error.LEASE_LOST, Error.UNKNOWN_QUEUE),
    pb.MESSAGE_BODY_TOO_LARGE: (Error.BATCH_TOO_LARGE,),
    pb.MESSAGE_PROPERTIES_TOO_LARGE: (Error.TOO_MANY_HEADERS, Error.HEADERS_TOO_LARGE),
    pb.PROXY_TIMEOUT: (Error.OUTCOME_UNKNOWN,),
}
_BY_NAME = {name: code for code, names in _NAMES_BY_CODE.items() for name in names}
_BY_GRPC_STATUS = {
    "INVALID_ARGUMENT": pb.BAD_REQUEST,
    "UNAUTHENTICATED": pb.UNAUTHORIZED,
    "PERMISSION_DENIED": pb.FORBIDDEN,
    "NOT_FOUND": pb.NOT_FOUND,
    "FAILED_PRECONDITION": pb.PRECONDITION_FAILED,
    "RESOURCE_EXHAUSTED": pb.TOO_MANY_REQUESTS,
    "UNIMPLEMENTED": pb.NOT_IMPLEMENTED,
    "UNAVAILABLE": pb.HA_NOT_AVAILABLE,
    "DEADLINE_EXCEEDED": pb.PROXY_TIMEOUT,
}


class Rejected(Exception):
    """A request breaks a rule of RocketMQ's protocol, and has changed nothing."""

    def __init__(self, code: pb.Code, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.name = pb.Code.Name(code)


def status_of(error: Refused | Rejected) -> pb.Status:
    """Return the status for an error. One from the core keeps its own code and hint in the text."""
    if isinstance(error, Rejected):
        return pb.Status(code=error.code, message=str(error))
    code = _BY_NAME.get(error.name) or _BY_GRPC_STATUS.get(error.row.status, pb.INTERNAL_SERVER_ERROR)
    return pb.Status(code=code, message=text_of(error))


def text_of(error: Refused) -> str:
    """Return all that an error says, for RocketMQ's protocols, which have no fields for its parts."""
    row = error.row
    text = f"{row.code} {row.name}: {error.message}{'' if row.definite else NOT_DEFINITE} {row.hint}"
    retry_time = f" Retry time: {error.retry_after_ms} ms." if error.retry_after_ms else ""
    return text + retry_time
