"""The HTTP API: what its OpenAPI document declares, and what a server really replies."""

import json
import time

from tests.compatibility.http_client import Api
from tests.compatibility.schemas import openapi_facts
from tests.compatibility.surface_observed import json_shape, read

OUR_HEADERS = ("tallymq-", "ce-", "retry-after")
GROUP = "topics/web/groups/web"
# The replies to these do not depend on timing.
READS = (
    "topics", "topics/web", "topics/missing", "groups/web", "topics/web/queues/0/messages", "shards", "shards/0",
    "topics/web/delayed-messages", f"{GROUP}/dead-letters", f"{GROUP}/dead-letters/messages", "tenants", "users",
    "webhooks", "topics/web/layout",
)  # fmt: skip


class Http:
    """Notes the shape of each reply."""

    def __init__(self, port: int) -> None:
        self.api = Api(f"127.0.0.1:{port}")
        self.found: dict = {}

    def note(self, line: str, body: object = None, *fill: object):
        """Make the call "METHOD PATH" and record its reply. `fill` replaces each {} of the path."""
        reply, document = self.api.send(line.format(*fill), body)
        key = f"reply `{line}`"
        headers = sorted(name.lower() for name in reply.headers if name.lower().startswith(OUR_HEADERS))
        self.found[f"{key} status"] = f"{reply.status} {reply.headers.get_content_type() if document else ''}".strip()
        self.found |= {f"{key} headers": {"at_least": headers}} | json_shape(key, document)
        return document


def http_api(port: int) -> dict:
    http = Http(port)
    http.note("PUT topics/web", {"queue_count": 1, "settings": {"order": "key"}})
    _produce(http)
    _consume(http)
    for path in READS:
        http.note(f"GET {path}")
    http.note("GET groups/web/unfinished-messages")
    http.note(f"POST {GROUP}/queues/0/retry", {})
    http.api.call("PUT groups/idle", {})
    http.note("POST topics/web/groups/idle/leave", {"dry_run": True})
    http.note("POST cluster/finish-upgrade", {"dry_run": True})
    return http.found | openapi_facts(json.loads(read(port, "/openapi.json")))


def _produce(http: Http) -> None:
    http.note("POST topics/web/messages?key=a&tag=t&header=name=value&request_id=one", {"amount": 1})
    messages = [{"topic": "web", "key": key, "tag": "t", "json": {"amount": 1}} for key in "bcd"]
    http.note("POST messages", {"messages": messages, "request_id": "batch"})
    http.note("POST topics/web/messages?key=z&delivery_time_ms={}", {}, round(time.time() + 3600) * 1000)
    half = http.note("POST topics/web/transactions?producer_group=web&key=e&check_after_ms=1000&request_id=h", {})
    http.note("POST producer-groups/web/checks?wait_ms=60000")
    http.note("POST transactions/{}/commit", None, half["transaction_id"])
    half = http.note("POST transactions", {"producer_group": "web", "messages": messages})
    http.note("POST transactions/{}/rollback", None, half["transaction_id"])
    half = http.note("POST topics/web/transactions?producer_group=web&key=g&database={}", {}, "1" * 32)
    http.api.call(f"POST transactions/{half['transaction_id']}/rollback")


def _consume(http: Http) -> None:
    receive = f"POST {GROUP}/receive?wait_ms=60000&max_messages=1"
    receipts = [each["receipt"] for each in http.note(receive)["messages"]]
    http.note("POST extend", {"receipts": receipts, "lease_ms": 60_000})
    http.note("POST ack", {"receipts": receipts})
    http.note(f"{receive}&format=cloudevents")
    (event,) = http.note(f"{receive}&format=cloudevents-batch")
    http.note("POST nack", {"receipts": [event["tallymqreceipt"]], "dead_letter": True, "reason": "unwanted"})
    http.note(f"POST {GROUP}/receive/binary?wait_ms=60000")
    http.note("POST topics/web/read", {"start_at_earliest": True, "wait_ms": 60_000})
    (message,) = http.note(f"{receive}&decompress=true")["messages"]
    http.note("POST release", {"receipts": [message["receipt"]]})
    (again,) = http.note(f"{receive}&max_per_key=2")["messages"]
    http.api.call("POST release", {"receipts": [again["receipt"]], "delay_ms": 3_600_000})
    http.note("POST topics/web/messages?key=f&keys=order-1&derived_from={}:1", {}, message["cause"])
