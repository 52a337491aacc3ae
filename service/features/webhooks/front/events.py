"""The requests of webhooks: CloudEvents, signed by the Standard Webhooks scheme.

They use the structured mode, because the signature covers the body and no `ce-` header.
"""

import base64
import hmac
import json
from collections.abc import Iterable

import msgspec

from tallymq.service.core.simple.compression import with_plain_body
from tallymq.service.core.simple.model import Received, TransactionCheck
from tallymq.service.fronts.http import cloud_events
from tallymq.service.fronts.http.messaging import check_to_json

_TRACE_CONTEXT = ("traceparent", "tracestate")


def message_event(message: Received) -> tuple[str, bytes]:
    """Return the idempotency key and the event of a message."""
    message = with_plain_body(message)
    event = cloud_events.structured(message)
    event |= {name: message.headers[name] for name in _TRACE_CONTEXT if name in message.headers}
    headers = {
        name: value
        for name, value in message.headers.items()
        if name != cloud_events.CONTENT_TYPE and not (name.startswith(cloud_events.PREFIX) and name[3:] in event)
    }
    extensions = {
        "tallymqid": message.id,
        "tallymqtopic": message.topic,
        "tallymqkey": message.key,
        "tallymqtag": message.tag,
        "tallymqattempt": message.attempt,
        "tallymqcause": message.cause,
        # An attribute cannot be a map, or an integer above 32 bits.
        "tallymqheaders": headers and json.dumps(headers),
        "tallymqfencingtoken": message.fencing_token and str(message.fencing_token),
    }
    event = {name: value for name, value in (event | extensions).items() if name not in extensions or value}
    return message.outbox_id or message.inbox_id, msgspec.json.encode(event)


def check_event(group: str, check: TransactionCheck) -> tuple[str, bytes]:
    """Return the idempotency key and the event of a check. Each attempt has its own key, since answers change."""
    identifier = f"{check.id}-{check.attempt}"
    event = {
        "specversion": "1.0",
        "id": identifier,
        "source": f"/v1/producer-groups/{group}",
        "type": "tallymq.transaction.check",
        "subject": check.id,
        "datacontenttype": "application/json",
        "data": check_to_json(check),
    }
    return identifier, msgspec.json.encode(event)


def signed_headers(identifier: str, event: bytes, keys: Iterable[bytes], now_s: int) -> dict[str, str]:
    """Return the headers of a request, with one signature for each key."""
    signed = f"{identifier}.{now_s}.".encode() + event
    signatures = [base64.b64encode(hmac.digest(key, signed, "sha256")).decode() for key in keys]
    return {
        "Content-Type": cloud_events.STRUCTURED_TYPE,
        "Idempotency-Key": identifier,
        "webhook-id": identifier,
        "webhook-timestamp": str(now_s),
        "webhook-signature": " ".join(f"v1,{each}" for each in signatures),
    }
