"""Makes the call of a row over gRPC or HTTP. Each returns `OK` or the error's name, and the text of the reply."""

import http.client
import json
import re
from contextlib import closing
from queue import SimpleQueue
from urllib.parse import quote, urlencode

import grpc
from google.protobuf.message_factory import GetMessageClass

from tests.service.security.rows import BODY, RPCS
from tests.support.service.running import SECONDS, error_info

QUIET_S = 0.2
"""How long a stream on which nothing is due stays open."""


def reply_of(channel, rpc, fields, metadata=()):
    """Return the reply of a unary call."""
    path, encode, decode = _codec(RPCS[rpc])
    return channel.unary_unary(path, encode, decode)(fields, metadata=metadata, timeout=SECONDS)


def over_grpc(channel, rpc, fields, metadata, *, expects_error):
    method = RPCS[rpc]
    try:
        if method.client_streaming:
            return _first_reply(channel, method, fields, metadata, expects_error)
        if method.server_streaming:
            seconds = SECONDS if expects_error else QUIET_S
            return "OK", str(next(channel.unary_stream(*_codec(method))(fields, metadata=metadata, timeout=seconds)))
        reply = reply_of(channel, rpc, fields, metadata)
        if rpc.startswith("Broker.") and rpc.endswith("Batch"):
            return reply.results[0].error.name or "OK", str(reply)
        return "OK", str(reply)
    except grpc.RpcError as error:
        if (
            error.code() is grpc.StatusCode.DEADLINE_EXCEEDED
            and method.server_streaming
            and not method.client_streaming
        ):
            return "OK", ""
        return error_info(error).reason, error.details()


def _first_reply(channel, method, messages, metadata, expects_error):
    requests = SimpleQueue()
    for each in messages:
        requests.put(each)
    call = channel.stream_stream(*_codec(method))(iter(requests.get, None), metadata=metadata, timeout=SECONDS)
    try:
        reply = next(call)
        if expects_error and reply.WhichOneof("reply") == "welcome":
            # A gateway sends this before a node has authorized the session.
            reply = next(call)
    finally:
        requests.put(None)
        call.cancel()
    refusal = getattr(reply, "refusal", None)
    return (refusal.name, refusal.message) if refusal and refusal.name else ("OK", str(reply))


def _codec(method):
    request, reply = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
    path = f"/{method.containing_service.full_name}/{method.name}"
    return path, lambda fields: request(**fields).SerializeToString(), reply.FromString


def over_http(port, route, fields, headers):
    values = {name: _plain(value) for name, value in fields.items()}
    if "messages" in values:
        values["messages"] = [{"topic": each["topic"], "body": BODY} for each in values["messages"]]
        if route.body is bytes:
            values["topic"] = values.pop("messages")[0]["topic"]
    path = re.sub(r"{(\w+)}", lambda found: quote(str(values.pop(found[1])), safe=""), route.path)
    query = {name: values.pop(name) for name in route.parameters.__struct_fields__ if name in values}
    body = BODY if route.body is bytes else json.dumps(values) if values else None
    target = (
        f"{path}?{urlencode({name: str(value).lower() if value is True else value for name, value in query.items()})}"
    )
    status, text = fetch(port, route.method, target, body, dict(headers))
    return "OK" if status < 300 else json.loads(text)["name"], text


def fetch(port, method, target, body=None, headers=None):
    """Return the status and text of an HTTP reply."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
        connection.request(method, target, body, headers or {})
        reply = connection.getresponse()
        return reply.status, reply.read().decode(errors="replace")


def _plain(value):
    """Return a field as HTTP takes it: ids in hexadecimal, and an enum's value as its last word."""
    if isinstance(value, bytes):
        return value.hex()
    is_enum = isinstance(value, str) and re.fullmatch(r"[A-Z]+(_[A-Z]+)+", value)
    return value.rpartition("_")[2].lower() if is_enum else value
