"""The protocol's request and reply codes, and the reply for each of the core's errors."""

from enum import IntEnum

from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.fronts.rocketmq.status import text_of

REMARK_BYTES_MAX = 2_048


class Code(IntEnum):
    """Requests. The server sends CHECK_TRANSACTION and MEMBERS_CHANGED, and the client the others."""

    SEND_WITH_LONG_NAMES = 10
    PULL = 11
    FIND_MESSAGES = 12
    STORED_OFFSET = 14
    COMMIT_OFFSET = 15
    UPDATE_TOPIC = 17
    BROKER_STATUS = 28
    OFFSET_AT_TIME = 29
    END_OFFSET = 30
    FIRST_OFFSET = 31
    MESSAGE_AT_OFFSET = 33
    HEARTBEAT = 34
    UNREGISTER = 35
    SEND_BACK = 36
    END_TRANSACTION = 37
    MEMBERS = 38
    CHECK_TRANSACTION = 39
    MEMBERS_CHANGED = 40
    LOCK = 41
    UNLOCK = 42
    CHECK_FILTER = 46
    ROUTE = 105
    CLUSTER = 106
    TOPIC_STATUS = 202
    CONSUMERS = 203
    TOPICS = 206
    PROGRESS = 208
    DELETE_TOPIC = 215
    DELETE_ROUTE = 216
    RESET_OFFSETS = 222
    GROUPS_OF_TOPIC = 300
    SEND = 310
    SEND_BATCH = 320
    TOPIC_SETTINGS = 351
    LITE_PULL = 361


class Reply(IntEnum):
    """Replies. A Java producer retries a send after ERROR, UNAVAILABLE, DENIED and NO_TOPIC, and in 5.3 after BUSY."""

    OK = 0
    ERROR = 1
    BUSY = 2
    NOT_SUPPORTED = 3
    ILLEGAL_MESSAGE = 13
    UNAVAILABLE = 14
    DENIED = 16
    NO_TOPIC = 17
    NOTHING_NEW = 19
    PULL_AGAIN = 20
    OFFSET_MOVED = 21
    NO_OFFSET = 22
    ILLEGAL_FILTER = 23
    NO_SUBSCRIPTION = 24
    NO_CONSUMERS = 206


_BY_NAME: dict[str, Reply] = {
    Error.UNKNOWN_TOPIC: Reply.NO_TOPIC,
    Error.TOPIC_DELETING: Reply.NO_TOPIC,
    Error.ILLEGAL_FILTER: Reply.ILLEGAL_FILTER,
}
_BY_STATUS = {
    "INVALID_ARGUMENT": Reply.ILLEGAL_MESSAGE,
    "UNAUTHENTICATED": Reply.DENIED,
    "PERMISSION_DENIED": Reply.DENIED,
    "RESOURCE_EXHAUSTED": Reply.BUSY,
    "UNIMPLEMENTED": Reply.NOT_SUPPORTED,
    "UNAVAILABLE": Reply.UNAVAILABLE,
}


class Rejected(Exception):
    """A request breaks a rule of the protocol, and has changed nothing."""

    def __init__(self, reply: Reply, message: str) -> None:
        super().__init__(message)
        self.reply = reply
        self.name = reply.name


def reply_to(error: Refused | Rejected) -> tuple[Reply, str]:
    """Return the code and the remark for an error."""
    if isinstance(error, Rejected):
        return error.reply, clipped(str(error), REMARK_BYTES_MAX)
    return _BY_NAME.get(error.name) or _BY_STATUS.get(error.row.status, Reply.ERROR), text_of(error)
