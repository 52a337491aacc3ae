"""The scenarios for W3C traces."""

import secrets
from dataclasses import dataclass, field

from tests.conformance.broker import label_of
from tests.conformance.production.steps import expect_committed, relay, wait_ready
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario


@dataclass(frozen=True)
class Trace:
    id: str = field(default_factory=lambda: secrets.token_hex(16))

    @property
    def traceparent(self) -> str:
        return f"00-{self.id}-{'1' * 16}-01"


def traces_in(rig: Rig, topic: str) -> dict[str, str]:
    """Return the trace id in each message's header, by label."""
    return {label_of(each): each.headers.get("traceparent", "")[3:35] for each in rig.broker.stored(topic)}


def follow_requests(rig: Rig) -> dict[str, str]:
    """Send from three requests to the service's own handler, which publishes in turn. Return the trace ids."""
    broker = rig.broker
    traces = {label: Trace() for label in ("first", "second", "plain")}
    ids = {label: trace.id for label, trace in traces.items()}
    senders = [rig.program.begin(label, traceparent=traces[label].traceparent) for label in ("first", "second")]
    for sender in senders:
        sender.apply(broker.incoming)
    plain = {"key": "plain", "label": "plain", "traceparent": traces["plain"].traceparent}
    expect_committed(*senders, rig.program.call("send", topic=broker.incoming, **plain))

    def forward(handler: Transaction) -> None:
        expect(f"the trace in the handler of {handler.label}", handler.event.get("trace_id"), ids[handler.label])
        rig.forward(handler)

    rig.handle_until("the handlers' messages", lambda: len(broker.stored(broker.outgoing)) == len(ids), forward)
    expect("the traces of the handlers' messages", traces_in(rig, broker.outgoing), ids)
    return ids


@scenario("distributed-tracing")
def one_trace_runs_from_the_request_through_the_handler_and_polling_makes_none(rig: Rig) -> None:
    rig.start(tracing=True)
    wait_ready(rig)
    rig.program.forget(event="span")  # The application's own start may have spans.
    ids = follow_requests(rig)
    rig.drain()
    rig.wait_for("the deletion of the markers", lambda: not rig.database.run("SELECT 1 FROM tallymq_txn"))
    rig.stop()
    spans = rig.program.peek_all(event="span")
    expect(
        "spans outside of the requests", [each["name"] for each in spans if each["trace_id"] not in ids.values()], []
    )
    expect("the traces with spans", {each["trace_id"] for each in spans}, set(ids.values()))


@scenario("distributed-tracing")
def a_trace_passes_the_relay(rig: Rig) -> None:
    with relay(rig):
        rig.start(tracing=True, mode="relay")
        follow_requests(rig)


@scenario("distributed-tracing")
def a_failure_is_logged_inside_its_span(rig: Rig) -> None:
    trace = Trace()
    rig.broker.allow_attempts(2)
    rig.start(tracing=True)
    headers = {"traceparent": trace.traceparent}
    rig.broker.tally.publish(rig.broker.incoming, {"label": "failing"}, key="failing", headers=headers)
    for level in ("warning", "error"):
        rig.program.handler().send("throw")
        rig.program.expect(event="log", level=level, trace_id=trace.id)
