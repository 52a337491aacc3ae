"""One OpenTelemetry trace runs from the sender to the handler, and tracing never changes what is delivered."""

import asyncio
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest
from opentelemetry import baggage, context, propagate
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from opentelemetry.trace import SpanKind, StatusCode
from sqlalchemy import create_engine
from sqlalchemy.orm import sessionmaker

from tallymq import AsyncTally, Decision, DeliveryPath, Postpone, Refused, Retry, RetryLater, Tally
from tallymq._base.records import HEADER_BYTES_MAX, HEADERS_MAX
from tallymq.databases.schema import statements
from tallymq.memory import Broker, SimulatedCrash
from tallymq.tracing import process_span
from tests.support.traces import recorded
from tests.support.waiting import until, wait_for

FOREIGN = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
THROUGH_A_TRANSACTION = ["request", "create orders", "process orders", "work"]


@pytest.fixture
def traces():
    with recorded() as made:
        yield made


@pytest.fixture
def broker():
    with Broker() as made:
        made.create_topic("orders", 1)
        yield made


@pytest.fixture
def database(tmp_path):
    path = tmp_path / "shop.db"
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(";".join(statements("sqlite")))
    return path


def start_worker(tally, traces, **options):
    @tally.consumer("orders", group="billing", **options)
    def handle(_message):
        with traces.span("work"):
            pass

    tally.start()


def test_a_published_message_continues_its_trace_in_the_handler(broker, traces):
    with Tally(broker.url) as tally:
        with traces.span("startup"):
            start_worker(tally, traces)
        with traces.span("request"):
            receipt = tally.publish("orders", b"12345")
        assert traces.path(*traces.wait("work")) == ["request", "send orders", "process orders", "work"]
    (sent,), (processed,) = traces.wait("send orders"), traces.wait("process orders")
    common = {
        "messaging.system.name": "tallymq",
        "messaging.system": "tallymq",
        "messaging.destination.name": "orders",
        "messaging.destination.partition.id": "0",
        "messaging.message.id": receipt.id,
    }
    assert (sent.kind, processed.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert dict(sent.attributes) == common | {"messaging.operation.name": "send", "messaging.operation.type": "send"}
    assert dict(processed.attributes) == common | {
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.consumer.group.name": "billing",
        "messaging.message.body.size": 5,
        "messaging.tallymq.attempt": 1,
    }
    assert [link.context.span_id for link in processed.links] == [sent.context.span_id]


async def test_concurrent_tasks_keep_their_own_traces_and_baggage(broker, traces):
    seen = {}
    async with AsyncTally(broker.url, group="shop") as tally:
        tally.check("orders")(lambda _half: Decision.UNKNOWN)

        @tally.consumer("orders", group="billing", concurrency=4)
        async def handle(message):
            await asyncio.sleep(0)
            with traces.span(f"work {message.text()}"):
                seen[message.text()] = baggage.get_baggage("customer")

        async def request(name):
            context.attach(baggage.set_baggage("customer", name))
            with traces.span(name):
                await (await tally.prepare("orders", name)).commit()

        await tally.start()
        await asyncio.gather(*map(request, "abcd"))
        await until(lambda: len(seen) == 4)
    assert seen == {name: name for name in "abcd"}
    for name in "abcd":
        assert traces.path(*traces.wait(f"work {name}")) == [name, "prepare orders", "process orders", f"work {name}"]
    assert sorted(map(traces.path, traces.wait("commit", 4))) == [[name, "commit"] for name in "abcd"]


def test_the_trace_survives_a_crash_after_the_database_commit(broker, traces, database):
    with Tally(broker.url, group="shop", checker=f"sqlite:///{database}") as tally:
        start_worker(tally, traces)
        broker.crash_after("database_commit")
        with closing(sqlite3.connect(database)) as connection, pytest.raises(SimulatedCrash), traces.span("request"):  # noqa: SIM117
            with tally.transaction(connection) as tx:
                tx.publish("orders", "a")
        broker.advance(7)
        assert traces.path(*traces.wait("work")) == THROUGH_A_TRANSACTION


@pytest.mark.parametrize("path", DeliveryPath)
def test_a_sessions_trace_runs_through_the_service_and_through_the_outbox(broker, traces, database, path):
    engine = create_engine(f"sqlite:///{database}", connect_args={"timeout": 60})
    sessions = sessionmaker(engine)
    options = {"fallback": "outbox", "fallback_after_s": 0.1} if path is DeliveryPath.OUTBOX else {}
    with Tally(broker.url, group="shop", checker=engine, **options) as tally:
        tally.bind(sessions)
        start_worker(tally, traces)
        with traces.span("request"), sessions() as session:
            tally.publish(session, "orders", "a")
            if options:
                with broker.unreachable():
                    session.commit()
            else:
                session.commit()
        assert traces.path(*traces.wait("work")) == THROUGH_A_TRANSACTION
    engine.dispose()
    (stored,), (created,) = traces.wait("prepare orders"), traces.wait("create orders")
    assert (stored.kind, traces.path(stored)) == (SpanKind.CLIENT, ["request", "prepare orders"])
    assert stored.attributes["messaging.tallymq.delivery_path"] == path.name.lower()
    assert [link.context.span_id for link in stored.links] == [created.context.span_id]


def test_a_check_function_runs_in_the_trace_of_its_half_message(broker, traces):
    with Tally(broker.url, group="shop") as tally:

        @tally.check("orders")
        def check(_half):
            with traces.span("look up"):
                return Decision.COMMIT

        tally.start()
        with traces.span("request"):
            tally.prepare("orders", "dropped")
        wait_for("a check", lambda: broker.advance(7) or traces.named("look up"))
    assert traces.path(*traces.wait("look up")) == ["request", "prepare orders", "check orders", "look up"]


@pytest.mark.parametrize("later", [RetryLater, Postpone])
def test_every_attempt_is_a_span_of_the_same_trace(broker, traces, later):
    outcomes = [ValueError("no such account"), later(0.001)]
    with Tally(broker.url) as tally:

        @tally.consumer("orders", group="billing", retry=Retry(9, "1ms..1ms"))
        def handle(_message):
            if outcomes:
                raise outcomes.pop(0)

        tally.start()
        tally.publish("orders", "a")
        failed, postponed, handled = attempts = traces.wait("process orders", 3)
    assert [traces.path(each) for each in attempts] == [["send orders", "process orders"]] * 3
    assert (failed.status.status_code, failed.attributes["error.type"]) == (StatusCode.ERROR, "ValueError")
    assert failed.events[0].attributes["exception.message"] == "no such account"
    assert postponed.attributes["messaging.tallymq.outcome"] == later.__name__
    assert postponed.status.status_code is handled.status.status_code is StatusCode.UNSET
    assert handled.attributes["messaging.tallymq.attempt"] > failed.attributes["messaging.tallymq.attempt"]


def test_a_delivery_that_the_inbox_skips_is_marked(broker, traces, database):
    with Tally(broker.url, inbox=f"sqlite:///{database}") as tally:
        tally.consumer("orders", group="billing", concurrency=1)(lambda message, db: None)
        tally.start()
        broker.deliver_twice()
        tally.publish("orders", "a")
        first, second = traces.wait("process orders", 2)
    assert [each.attributes.get("messaging.tallymq.outcome") for each in (first, second)] == [None, "Duplicate"]


def test_a_batch_links_to_the_trace_of_each_message(broker, traces):
    with Tally(broker.url) as tally:
        for body in "abc":
            tally.publish("orders", body)
        start_worker(tally, traces, batch=10, concurrency=1)
        sent = {span.context.span_id for span in traces.wait("send orders", 3)}
        linked = lambda: {link.context.span_id for span in traces.named("process orders") for link in span.links}  # noqa: E731
        wait_for("links to all three", lambda: linked() == sent)
    for span in traces.named("process orders"):
        assert span.attributes["messaging.batch.message_count"] == len(span.links)
        assert (span.parent is None) == (len(span.links) > 1)


def test_a_receive_loop_links_to_the_sender_and_can_continue_its_trace(broker, traces):
    with Tally(broker.url) as tally:
        tally.publish("orders", "a")
        with traces.span("job"):
            for message in tally.receive("orders", group="audit", limit=1):
                with process_span(message, group="audit"), traces.span("work"):
                    message.ack()
    (received,), (sent,) = traces.wait("receive orders"), traces.wait("send orders")
    assert traces.path(received) == ["job", "receive orders"]
    assert [link.context.span_id for link in received.links] == [sent.context.span_id]
    assert traces.path(*traces.wait("work")) == ["send orders", "process orders", "work"]


def test_a_rejected_publish_is_an_error_span(broker, traces):
    with Tally(broker.url) as tally:
        tally.publish("orders", "a", request_id="once")
        with pytest.raises(Refused):
            tally.publish("orders", "b", request_id="once")
    assert [span.attributes.get("error.type") for span in traces.wait("send orders", 2)] == [None, "REQUEST_ID_REUSED"]


def test_a_retry_in_another_trace_is_still_a_duplicate_of_its_request_id(broker, traces):
    with Tally(broker.url) as tally:
        receipts = [tally.publish("orders", "a", request_id="once") for _ in range(2)]
    assert [receipt.duplicate for receipt in receipts] == [False, True]
    assert len({span.context.trace_id for span in traces.wait("send orders", 2)}) == 2


def test_the_applications_own_context_is_kept(broker, traces):
    with Tally(broker.url) as tally, traces.span("request"):
        tally.publish("orders", "a", headers={"traceparent": FOREIGN})
    assert broker.messages("orders")[0].headers["traceparent"] == FOREIGN.encode()
    assert [link.context.span_id for link in traces.wait("send orders")[0].links] == [0xB7AD6B7169203331]


@pytest.mark.parametrize(
    "headers",
    [
        {"traceparent": b"\xff\x00 not a context"},
        {f"h{number}": b"" for number in range(HEADERS_MAX)},
        {"h": b"x" * (HEADER_BYTES_MAX - 1)},
    ],
    ids=["malformed", "most headers", "largest headers"],
)
def test_a_message_without_a_usable_context_is_delivered_unchanged_in_a_new_trace(broker, traces, headers):
    with Tally(broker.url) as tally:
        with traces.span("startup"):
            start_worker(tally, traces)
        tally.publish("orders", b"a", headers=headers)
        assert traces.path(*traces.wait("work")) == ["process orders", "work"]
    assert broker.messages("orders")[0].headers == headers


def test_a_propagator_that_fails_stops_no_delivery(broker, traces, monkeypatch):
    monkeypatch.setattr(propagate, "extract", lambda *_: 1 / 0)
    with Tally(broker.url) as tally:
        start_worker(tally, traces)
        tally.publish("orders", "a")
        assert traces.path(*traces.wait("work")) == ["process orders", "work"]


def test_the_decision_not_to_sample_is_passed_on(broker):
    with recorded(sampler=ALWAYS_OFF), Tally(broker.url) as tally:
        tally.publish("orders", b"a")
    assert not int(broker.messages("orders")[0].headers["traceparent"][-2:], 16) & 1


def test_nothing_is_added_without_a_provider_or_when_disabled(broker, monkeypatch):
    with Tally(broker.url) as tally:
        tally.publish("orders", b"a")
        monkeypatch.setenv("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS", "requests, tallymq")
        with recorded() as traces:
            tally.publish("orders", b"b")
    assert [message.headers for message in broker.messages("orders")] == [{}, {}]
    assert traces.named("send orders") == []


PROGRAM = """
import sys
from tallymq import Tally
from tallymq.tracing import process_span
{}
with Tally("memory://") as tally:
    tally.admin.create_topic("orders")
    tally.publish("orders", b"a")
    for message in tally.receive("orders", group="audit", limit=1):
        with process_span(message):
            message.ack()
print(message.headers, any(name.startswith("opentelemetry") for name in sys.modules))
"""
WRONG_PROPAGATOR = """
import os
os.environ["OTEL_PROPAGATORS"] = "misspelled"
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
trace.set_tracer_provider(TracerProvider())
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("setup", "printed"), [("", "{} False\n"), (WRONG_PROPAGATOR, "{} True\n")], ids=["none", "wrong"]
)
def test_the_client_neither_imports_opentelemetry_nor_fails_with_it(setup, printed):
    command = [sys.executable, "-P", "-c", PROGRAM.format(setup)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout == printed, done.stderr
    assert done.stderr.count("Tracing is off") == bool(setup)
