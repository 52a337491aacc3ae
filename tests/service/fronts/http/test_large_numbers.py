"""Every integer in JSON that can pass 2^53 is also a string, so that JavaScript reads it exactly."""

import asyncio
import json
import subprocess
from typing import Any

import pytest

from tallymq.service.fronts.http.api import ROUTES
from tallymq.service.fronts.http.openapi import openapi_document
from tests.service.fronts.http.client import Http
from tests.support.programs import program_path

EXACT_MAX = 2**53
LARGE = 2**62 - 1

SMALL_UNITS = ("_ms", "_us", "_offset", "_index", "_per_minute", "_total")
SMALL_NAMES = """
    acknowledged attempt behind behind_entries bytes_per_second connections copied count dead_letters delayed
    deleted disk_bytes earlier_epoch failed free_bytes free_bytes_min held in_doubt index lag_messages leased
    left log_bytes messages messages_per_second missed offset operation prepared priority queue record_bytes
    replay_epoch replayed skipped status stored succeeded term topics unanswered waiting waiting_bytes Topic.id
    groups offsets scanned_count syncs topic_id size_bytes delayed_bytes undated purged_delayed unfinished
    remaining_bytes unerased_messages state_bytes unread planned_offsets reapplied redriven overtaken
    dead_letter_bytes outside_queues_bytes skip_horizon_source
"""
"""Counts, sizes that a machine holds, and values whose range the service limits."""


def test_every_integer_of_the_api_has_a_string_form_or_is_known_to_be_small() -> None:
    unclassified = [
        f"{owner}.{name}"
        for owner, schema in openapi_document(ROUTES)["components"]["schemas"].items()
        for name, field in schema.get("properties", {}).items()
        if '"integer"' in json.dumps(field)
        and field.get("items", field).get("maximum", LARGE) > EXACT_MAX
        and not (f"{name}_str" in schema["properties"] or name.endswith(SMALL_UNITS))
        and {name, f"{owner}.{name}"}.isdisjoint(SMALL_NAMES.split())
    ]
    assert unclassified == [], "add it to STRING_FORMS, or to SMALL_NAMES if it cannot pass 2^53"


async def rounded(http: Http, line: str, **options: Any) -> Any:
    """Return a reply as a parser with 64-bit floats reads it."""
    reply = await http.send(line, **options)
    assert reply.status == 200, reply
    return json.loads(reply.body, parse_int=lambda digits: int(float(digits)))


@pytest.mark.long
@pytest.mark.needs_node
async def test_javascript_reads_the_fencing_token_in_every_format(http: Http) -> None:
    await http.ok("PUT /v1/topics/accounts", json={"settings": {"order": "key"}})
    event = {"specversion": "1.0", "id": "1", "source": "/", "type": "t", "tallymqfencingtoken": "7"}
    replies, tokens = [], []
    for form in ("?format=json&", "?format=cloudevents-batch&", "?format=cloudevents&", "/binary?"):
        await http.ok("POST /v1/topics/accounts/messages?key=a", headers={f"ce-{k}": v for k, v in event.items()})
        reply = await http.send(f"POST /v1/topics/accounts/groups/billing/receive{form}wait_ms=20000")
        if receipt := reply.headers.get("Tallymq-Receipt"):
            tokens.append(reply.headers["Tallymq-Fencing-Token"])
        else:
            replies.append(reply.body)
            found = json.loads(reply.body)
            receipt = found[0]["tallymqreceipt"] if isinstance(found, list) else found["messages"][0]["receipt"]
        await http.ok("POST /v1/ack", json={"receipts": [receipt]})
    script = "const [a, b] = process.argv.slice(1).map((text) => JSON.parse(text));"
    script += "console.log(a.messages[0].fencing_token_str, b[0].tallymqfencingtoken)"
    command = [program_path("node"), "-e", script, *replies]
    read = (await asyncio.to_thread(subprocess.check_output, command, text=True, timeout=60)).split()
    first = json.loads(replies[0])["messages"][0]["fencing_token"]
    assert first > EXACT_MAX
    assert read + tokens == [str(first + step) for step in range(4)]


async def test_a_large_setting_survives_being_read_and_sent_back(http: Http) -> None:
    settings = {"retention_bytes_str": str(LARGE)}
    settings = (await rounded(http, "PUT /v1/topics/first", json={"settings": settings}))["topic"]["settings"]
    assert (settings["retention_bytes"], settings["retention_bytes_str"]) == (LARGE + 1, str(LARGE))
    # A program that knows only the number changes it, and sends the stale string along.
    for name, change, wanted in [("second", {}, LARGE), ("third", {"retention_bytes": 1 << 30}, 1 << 30)]:
        created = await http.ok(f"PUT /v1/topics/{name}", json={"settings": settings | change})
        assert created["topic"]["settings"]["retention_bytes"] == wanted
    await http.ok("PUT /v1/tenants/acme", json={"quotas": {"stored_bytes_str": str(LARGE)}})
    assert f'"stored_bytes_str":"{LARGE}"'.encode() in (await http.send("GET /v1/tenants/acme")).body


async def test_an_offset_beyond_the_queue_comes_back_exactly(http: Http) -> None:
    found = await rounded(http, f"GET /v1/topics/orders/queues/0/search?key=a&offset={LARGE}")
    assert found["next_offset_str"] == str(LARGE)


async def test_a_bad_string_form_changes_nothing(http: Http) -> None:
    before = http.node.state()
    for text in ("", "-1", "1e9", " 1", "1\n", "\u0661", "9" * 19, "9" * 5_000, 1, str(LARGE + 2)):
        assert (await http.send("PATCH /v1/topics/orders", json={"retention_bytes_str": text})).status == 400, text
    assert http.node.state() == before
