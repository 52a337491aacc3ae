"""MQTT 5's reason codes, and which of them stands for an error in each packet."""

from enum import IntEnum

from tallymq.service.core.errors import Error, Refused


class Reason(IntEnum):
    """The codes that the server sends."""

    SUCCESS = 0x00
    NO_SUBSCRIPTION_EXISTED = 0x11
    UNSPECIFIED_ERROR = 0x80
    MALFORMED_PACKET = 0x81
    PROTOCOL_ERROR = 0x82
    IMPLEMENTATION_SPECIFIC_ERROR = 0x83
    UNSUPPORTED_PROTOCOL_VERSION = 0x84
    CLIENT_IDENTIFIER_NOT_VALID = 0x85
    BAD_USER_NAME_OR_PASSWORD = 0x86
    NOT_AUTHORIZED = 0x87
    SERVER_UNAVAILABLE = 0x88
    SERVER_BUSY = 0x89
    SERVER_SHUTTING_DOWN = 0x8B
    BAD_AUTHENTICATION_METHOD = 0x8C
    KEEP_ALIVE_TIMEOUT = 0x8D
    SESSION_TAKEN_OVER = 0x8E
    TOPIC_FILTER_INVALID = 0x8F
    TOPIC_NAME_INVALID = 0x90
    PACKET_IDENTIFIER_NOT_FOUND = 0x92
    TOPIC_ALIAS_INVALID = 0x94
    PACKET_TOO_LARGE = 0x95
    QUOTA_EXCEEDED = 0x97
    ADMINISTRATIVE_ACTION = 0x98


class Violation(Exception):
    """The client has broken the protocol or a limit, and its connection ends. The text never quotes a packet."""

    def __init__(self, text: str, reason: Reason = Reason.MALFORMED_PACKET) -> None:
        super().__init__(text)
        self.reason = reason


RETURN_CODES = {
    Reason.SUCCESS: 0,
    Reason.UNSUPPORTED_PROTOCOL_VERSION: 1,
    Reason.CLIENT_IDENTIFIER_NOT_VALID: 2,
    Reason.SERVER_UNAVAILABLE: 3,
    Reason.QUOTA_EXCEEDED: 3,
    Reason.BAD_USER_NAME_OR_PASSWORD: 4,
    Reason.NOT_AUTHORIZED: 5,
}
"""For the CONNACK of 3.1.1. With any other reason, the connection closes without one."""

_BY_ERROR = {
    Error.UNAUTHENTICATED: Reason.NOT_AUTHORIZED,
    Error.PERMISSION_DENIED: Reason.NOT_AUTHORIZED,
    Error.QUOTA_EXCEEDED: Reason.QUOTA_EXCEEDED,
    Error.MQTT_LIMIT_REACHED: Reason.QUOTA_EXCEEDED,
    Error.ILLEGAL_MQTT_TOPIC: Reason.TOPIC_NAME_INVALID,
    Error.UNKNOWN_TOPIC: Reason.TOPIC_NAME_INVALID,
}
_ENDINGS = {Error.SESSION_TAKEN_OVER: Reason.SESSION_TAKEN_OVER, Error.SHUTTING_DOWN: Reason.SERVER_SHUTTING_DOWN}


def for_publish(error: Refused) -> Reason:
    """Return the code for PUBACK or PUBREC."""
    return _BY_ERROR.get(error.name, Reason.IMPLEMENTATION_SPECIFIC_ERROR)


def for_subscribe(error: Refused) -> Reason:
    """Return the code for SUBACK."""
    reason = for_publish(error)
    return Reason.TOPIC_FILTER_INVALID if reason is Reason.TOPIC_NAME_INVALID else reason


def for_ending(error: Refused | Violation, *, is_connected: bool) -> Reason:
    """Return the code for DISCONNECT or, before the client `is_connected`, for CONNACK."""
    if isinstance(error, Violation):
        return error.reason
    if error.name in _ENDINGS:
        # CONNACK has neither code. An attempt that the client gave up in an outage may be what took the session over.
        return _ENDINGS[error.name] if is_connected else Reason.SERVER_UNAVAILABLE
    if error.row.retryable and error.name not in _BY_ERROR:
        return Reason.SERVER_BUSY if is_connected else Reason.SERVER_UNAVAILABLE
    return for_publish(error)
