"""Different handlers in one group: what their consumers log, and what operators see."""

import json
import logging
import threading
import urllib.request
from contextlib import ExitStack

import pytest

from tallymq import AsyncTally, Tally
from tallymq.proto.broker_logic.handler_conflicts import LASTING_MS, LINGER_MS
from tests.support.forks import run_cli
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.waiting import until, wait_for


def bill(_message):
    pass


def ship(_message):
    pass


def serving(url, handler, topic="orders", service="shop", **options):
    tally = Tally(url, service=service, timeout_s=60)
    tally.consumer(topic, **options)(handler)
    tally.start()
    return tally


def reports(caplog, level):
    logged = [each.getMessage() for each in caplog.records if each.levelno == level]
    return [each for each in logged if "consume topic" in each or "consumes topic" in each]


def conflicts(tally, group="shop"):
    return tally.admin.describe_group(group).handler_conflicts


@pytest.mark.long
def test_both_consumers_warn_and_then_log_an_error(memory_broker, caplog):
    memory_broker.stop_clock()
    with serving(memory_broker.url, bill) as billing, serving(memory_broker.url, ship):
        wait_for("both warnings", lambda: len(reports(caplog, logging.WARNING)) == 2)
        assert not reports(caplog, logging.ERROR)
        memory_broker.advance(LASTING_MS / 1_000)
        wait_for("both errors", lambda: len(reports(caplog, logging.ERROR)) == 2)
        (conflict,) = conflicts(billing)
    assert [each.rpartition(".")[2] for each in conflict.handlers] == ["bill", "ship"]
    assert reports(caplog, logging.ERROR) == [conflict.message] * 2
    assert all(each in conflict.message for each in (*conflict.handlers, "only one of its consumers", "group="))


def test_a_deployment_that_renames_a_handler_goes_through(memory_broker, caplog):
    caplog.set_level(logging.INFO, "tallymq")
    memory_broker.stop_clock()
    with serving(memory_broker.url, bill) as old, serving(memory_broker.url, ship) as new:
        wait_for("the report", lambda: conflicts(new))
        memory_broker.advance(1)
        old.close()
        memory_broker.advance((LASTING_MS + LINGER_MS) / 1_000)
        wait_for("its end", lambda: reports(caplog, logging.INFO))
        new.publish("orders", b"")
        memory_broker.wait_until_idle()
        assert (conflicts(new), new.admin.describe_group("shop").lag, reports(caplog, logging.ERROR)) == ((), 0, [])


def test_one_handler_in_many_processes_other_groups_and_broadcast_are_not_reported(memory_broker, caplog):
    with ExitStack() as stack:
        for handler, options in [
            *[(bill, {})] * 2,
            (ship, {"group": "shipping"}),
            (ship, {"topic": "returns"}),
            *[(each, {"broadcast": True}) for each in (bill, ship)],
        ]:
            tally = stack.enter_context(serving(memory_broker.url, handler, **options))
        memory_broker.wait_until_idle()
        memory_broker.advance(7_200)
        assert (conflicts(tally), reports(caplog, logging.WARNING)) == ((), [])


async def test_a_loop_over_receive_counts_as_a_handler(memory_broker, caplog):
    with serving(memory_broker.url, bill):
        async with AsyncTally(memory_broker.url, service="shop") as tally, tally.receive("orders") as _receiver:
            await until(lambda: reports(caplog, logging.WARNING))
    assert "test_a_loop_over_receive_counts_as_a_handler" in reports(caplog, logging.WARNING)[0]


@pytest.mark.long
def test_consumers_on_a_gateway_and_on_nodes_are_compared_across_a_change_of_leader(tmp_path, caplog):
    with Cluster.create(tmp_path, 3, {"free_bytes_min": 0}) as cluster, ExitStack() as stack:
        cluster.start()
        (gateway,) = stack.enter_context(running_gateways(cluster))
        operator, group, topic = stack.enter_context(Tally(cluster.url, timeout_s=60)), "acme/shop", "acme/orders"
        operator.admin.create_tenant("acme")
        cluster.create_topic(topic)
        stack.enter_context(serving(cluster.url, bill, topic, group=group))
        stack.enter_context(serving(f"tally://{gateway.client_address}", ship, topic, group=group))
        wait_for("both warnings", lambda: len(reports(caplog, logging.WARNING)) == 2)
        leader = cluster.wait_leaders()[0]
        operator.admin.transfer_shard(0, next(node.name for node in cluster.nodes if node.name != leader))
        (conflict,) = wait_for("the new leader's report", lambda: conflicts(operator, group))

        def shows(*words):
            return run_cli("--server", cluster.addresses, *words).stdout

        def page():
            console = f"http://{cluster.nodes[0].host}:{cluster.nodes[0].metrics_port}/console"
            with urllib.request.urlopen(f"{console}/group?name={group}") as reply:
                return reply.read().decode()

        wait_for("the console", lambda: conflict.message in page())
        wait_for("group show", lambda: conflict.message in shows("group", "show", group))
        wait_for("health", lambda: conflict.message in shows("cluster", "health"))
        (shown,) = wait_for(
            "JSON", lambda: json.loads(shows("-o", "json", "group", "show", group))["handler_conflicts"]
        )
        assert shown.keys() == {"topic", "handlers", "duration_ms", "message"}
        assert (shown["topic"], shown["handlers"]) == (topic, [*conflict.handlers])


@pytest.mark.soak
def test_a_node_reports_a_lasting_conflict_of_busy_consumers_and_its_end(cluster, topic, caplog):
    caplog.set_level(logging.INFO, "tallymq")
    finish = threading.Event()

    def slow(_message):
        finish.wait(1.5)

    with serving(cluster.url, slow, topic, topic, concurrency=1) as busy:
        for _ in range(200):
            busy.publish(topic, b"")
        with serving(cluster.url, lambda message: slow(message), topic, topic, concurrency=1):
            wait_for("both errors", lambda: len(reports(caplog, logging.ERROR)) == 2)
        wait_for("the end", lambda: not conflicts(busy, topic))
        finish.set()
