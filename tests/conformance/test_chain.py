"""Orders pass through all four libraries on a secure cluster, while its operator works and a node dies."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from tests.conformance.broker import Broker
from tests.conformance.database import POSTGRESQL, Database
from tests.conformance.faults import Link
from tests.conformance.libraries import command_of
from tests.conformance.production.secure import Account, secure_cluster
from tests.conformance.production.steps import LEASE_MS, expect_committed
from tests.conformance.production.traces import Trace
from tests.conformance.program import Program
from tests.conformance.rig import Rig
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import wait_for

pytestmark = [
    pytest.mark.soak,
    pytest.mark.needs_postgres,
    pytest.mark.needs_java,
    pytest.mark.needs_go,
    pytest.mark.needs_npm,
]

CHAIN = ("Java", "Go", "Python", "Node.js")
KEYS = 5
ORDERS_BETWEEN_FAULTS = 30


@dataclass(frozen=True)
class Service:
    rig: Rig
    account: Account


@pytest.fixture
def services(tmp_path):
    """Each service has its own database and user, and consumes what the one before it publishes."""
    started = []
    with ExitStack() as stack:
        secure = stack.enter_context(secure_cluster())
        server = stack.enter_context(POSTGRESQL.server())
        incoming = ""
        for number, library in enumerate(CHAIN):
            database = stack.enter_context(Database(POSTGRESQL, server, f"service{number}"))
            broker = Broker(secure.tally, secure.stub, database.name, incoming)
            targets = (secure.cluster.nodes[0].client_address, f"127.0.0.1:{server.port}")
            links = [Link(stack.enter_context(TcpProxy(target))) for target in targets]
            program = Program(command_of(library), tmp_path / f"{library}.log")
            stack.callback(program.kill)
            service = Service(Rig(program, broker, database, *links), Account(secure, broker))
            service.rig.start(
                topic=incoming, tracing=True, circuit_breaker=True, lease_ms=LEASE_MS, **service.account.settings()
            )
            started.append(service)
            incoming = broker.outgoing
        yield started


def key_of(order):
    return f"customer-{int(order) % KEYS}"


def operate(services):
    """Cause each fault, and let orders reach the end of the chain before and after it."""
    last = services[-1].rig

    def let_orders_pass():
        wanted = len(last.database.effects()) + ORDERS_BETWEEN_FAULTS
        wait_for("more orders", lambda: len(last.database.effects()) >= wanted)

    let_orders_pass()
    for service in services:
        service.account.rotate_key()
    let_orders_pass()
    for service in services:
        service.account.renew_certificate("client")
    let_orders_pass()
    # Each node in turn, so that every client loses its connection and every shard its leader.
    for node in services[0].account.secure.cluster.nodes:
        node.kill()
        let_orders_pass()
        node.start()
        node.wait_ready()
        let_orders_pass()


def test_a_chain_is_exact_in_key_order_and_in_one_trace_with_no_failed_call(services):
    shop, *receivers = (service.rig for service in services)
    traces = {}

    def place_order():
        order = str(len(traces))
        traces[order] = Trace()
        sender = shop.program.begin(order, traceparent=traces[order].traceparent)
        sender.apply(shop.broker.outgoing, key=key_of(order))
        expect_committed(sender)

    def run_handlers():
        for rig in receivers:
            while handler := rig.program.take_handler():
                assert handler.attempt == 1
                assert handler.event["trace_id"] == traces[handler.label].id
                assert handler.write() is None
                assert handler.publish(rig.broker.outgoing, key_of(handler.label)) is None
                handler.send("return")

    with ThreadPoolExecutor(1) as operator:
        faults = operator.submit(operate, services)
        while not faults.done():
            place_order()
            run_handlers()
        faults.result()
    wait_for("the last order", lambda: run_handlers() or len(receivers[-1].database.effects()) >= len(traces))

    for rig in (shop, *receivers):
        rig.expect_agreement()
        rig.expect_handled(*traces)
        # A stable sort keeps each key's order.
        assert sorted(rig.database.effects(), key=key_of) == sorted(traces, key=key_of)
        traced = {span["trace_id"] for span in rig.program.peek_all(event="span")}
        assert traced >= {trace.id for trace in traces.values()}
    print(f"{len(traces)} orders")
