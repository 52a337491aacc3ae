"""A consumer waits while its group runs on another database, and for nothing that merely resembles that."""

import asyncio
import re
import shutil
import sqlite3
import threading
from contextlib import ExitStack

import aiosqlite
import psycopg
import pytest

from tallymq import AsyncTally, Tally
from tallymq._consume import group_claim
from tallymq.cli.exits import Exit
from tallymq.exceptions import OutcomeUnknown, Unavailable
from tallymq.proto.broker_logic.database_rivals import KEPT_MS
from tallymq.sagas.sweep import Sweep
from tests.support.faulty_broker import FaultyBroker
from tests.support.nodes import Cluster
from tests.support.replicas import PostgresPair
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.sagas import step
from tests.support.servers import Postgres
from tests.support.waiting import wait_for

CREDIT = "UPDATE account SET balance = balance + 1"


def credit(_message, db):
    db.execute(CREDIT)


def ignore(_message, _db):
    pass


@pytest.fixture
def serve():
    """Return a function that starts a consumer of the group `stock`."""
    with ExitStack() as stack:

        def started(url, database, topic="orders", handler=credit, **options):
            tally = stack.enter_context(Tally(url, inbox=database))
            if isinstance(database, str):
                tally.migrate()
            tally.consumer(topic, group="stock", **options)(handler)
            tally.start()
            return tally

        yield started


@pytest.fixture
def copy(path):
    return shutil.copy(path, path.with_name("staging.db"))


def url_of(path):
    return f"sqlite:///{path}"


def waits(tally):
    health = tally.health()
    return not health.is_ready and any("runs on another database" in each for each in health.problems)


def publish(tally, count=8, topic="orders"):
    for _ in range(count):
        tally.publish(topic, b"")


def conflicts(tally, topic):
    findings = tally.admin.cluster_health().findings
    return [each.message for each in findings if each.check == "groups" and f"consumers of {topic} " in each.message]


def test_a_copy_waits_and_says_why(serve, memory_broker, path, copy, caplog):
    production = serve(memory_broker.url, url_of(path))
    staging = serve(memory_broker.url, url_of(copy))
    publish(production)
    memory_broker.wait_until_idle()
    assert balance(path) == 1_008
    assert waits(staging)
    assert staging.health().is_live
    assert not production.health().problems
    assert str(path) in caplog.text
    assert str(copy) in caplog.text


async def test_an_async_copy_waits(memory_broker, path, copy):
    async def credit(_message, db):
        await db.execute(CREDIT)

    clients = [AsyncTally(memory_broker.url, inbox=lambda each=each: aiosqlite.connect(each)) for each in (path, copy)]
    async with clients[0] as production, clients[1] as staging:
        for tally in clients:
            tally.consumer("orders", group="stock")(credit)
            await tally.start()
        await asyncio.gather(*(production.publish("orders", b"") for _ in range(8)))
        await memory_broker.until_idle()
        assert waits(staging)
    assert balance(path) == 1_008


@pytest.mark.sample(1)
def test_a_django_project_on_another_database_waits(serve, django_bank, path):
    serve(django_bank.place.url, url_of(path))
    django_bank.tally.consumer("orders", group="stock")(ignore)
    django_bank.tally.start()
    assert waits(django_bank.tally)


def test_a_copy_leaves_its_stale_sagas_alone(memory_broker, path, copy, monkeypatch):
    may_sweep = []

    async def run(_sweep, takes_replies):
        may_sweep.append(takes_replies)

    monkeypatch.setattr(Sweep, "run", run)
    with ExitStack() as stack:
        for database in (path, copy):
            tally = stack.enter_context(Tally(memory_broker.url, service="shop", database=url_of(database)))
            tally.saga("order", [step("reserve")])
            tally.start()
        assert [each() for each in may_sweep] == [True, False]


def test_a_copy_waits_through_any_outage_until_the_group_is_moved(serve, memory_broker, path, copy, caplog):
    memory_broker.stop_clock()
    production = serve(memory_broker.url, url_of(path))
    staging = serve(memory_broker.url, url_of(copy))
    memory_broker.wait_until_idle()
    production.close()
    staging.close()
    memory_broker.advance(2 * KEPT_MS / 1_000)
    staging = serve(memory_broker.url, url_of(copy))
    publish(staging)
    memory_broker.wait_until_idle()
    assert balance(copy) == 1_000

    group, database = re.search(r"`tallymq group move (\w+) (\w+)`", caplog.text).groups()
    assert staging.admin.move_group(group, database) == ["orders"]
    memory_broker.wait_until_idle()
    assert balance(copy) == 1_008
    assert not staging.health().problems
    assert waits(serve(memory_broker.url, url_of(path)))


def test_a_new_database_begins_at_once_after_the_old_consumers_have_stopped(serve, memory_broker, path, copy):
    memory_broker.stop_clock()
    serve(memory_broker.url, url_of(path)).close()
    publish(serve(memory_broker.url, url_of(copy)))
    memory_broker.wait_until_idle()
    assert balance(copy) == 1_008


def test_a_copy_gives_its_messages_back_when_production_returns(serve, memory_broker, path, copy):
    has_begun = threading.Event()
    may_end = threading.Event()

    def stall(message, db):
        has_begun.set()
        may_end.wait()
        credit(message, db)

    serve(memory_broker.url, url_of(path)).close()
    staging = serve(memory_broker.url, url_of(copy), handler=stall, concurrency=1, prefetch=8)
    publish(staging)
    wait_for("the copy's first call", has_begun.is_set)
    serve(memory_broker.url, url_of(path))
    wait_for("the copy to wait", lambda: waits(staging))
    may_end.set()
    memory_broker.wait_until_idle()
    assert balance(copy) == 1_001
    assert balance(path) == 1_007


def test_a_copy_that_was_down_at_the_start_applies_nothing(serve, memory_broker, path, copy):
    is_up = threading.Event()

    def connect():
        if not is_up.is_set():
            raise sqlite3.OperationalError("unable to open database file")
        return sqlite3.connect(copy, timeout=30)

    production = serve(memory_broker.url, url_of(path))
    staging = serve(memory_broker.url, connect)
    is_up.set()
    publish(production, 32)
    memory_broker.wait_until_idle()
    assert balance(path) == 1_032
    assert waits(staging)


def test_a_rolling_deployment_and_another_topic_wait_for_nothing(serve, memory_broker, path, copy):
    old = serve(memory_broker.url, url_of(path))
    new = serve(memory_broker.url, lambda: sqlite3.connect(path, timeout=30))
    other = serve(memory_broker.url, url_of(copy), "refunds")
    assert not any(map(waits, (old, new, other)))
    old.close()
    publish(new)
    publish(other, topic="refunds")
    memory_broker.wait_until_idle()
    assert balance(path) == 1_008
    assert balance(copy) == 1_008


@pytest.mark.parametrize(
    "error", [OutcomeUnknown("UNIMPLEMENTED: Method not found!"), Unavailable("No leader.")], ids=["0.10.0", "outage"]
)
def test_a_consumer_runs_while_the_broker_cannot_decide(serve, path, error):
    async def refuse(method):
        if method == "ClaimGroup":
            raise error

    with FaultyBroker() as broker:
        broker.on_call = refuse
        tally = serve(broker.url, url_of(path))
        publish(tally)
        wait_for("the messages", lambda: balance(path) == 1_008)
        assert not tally.health().problems
        tally.close()


def test_a_copy_whose_first_call_has_failed_asks_again_before_it_handles_a_message(serve, path, copy, monkeypatch):
    monkeypatch.setattr(group_claim, "PAUSE_S_MIN", 3_600)
    monkeypatch.setattr(group_claim, "PAUSE_S_MAX", 3_600)

    async def refuse(method):
        if method == "ClaimGroup":
            raise Unavailable("No node answers.")

    with FaultyBroker() as broker:
        production = serve(broker.url, url_of(path))
        answer = broker.on_call
        broker.on_call = refuse
        staging = serve(broker.url, url_of(copy))
        broker.on_call = answer
        publish(production, 32)
        wait_for("the messages", lambda: balance(path) + balance(copy) == 2_032)
        assert balance(copy) == 1_000
        staging.close()
        production.close()


def test_a_copy_goes_on_waiting_through_an_outage(serve, memory_broker, path, copy, monkeypatch):
    monkeypatch.setattr(group_claim, "PAUSE_S_MIN", 0.01)
    production = serve(memory_broker.url, url_of(path))
    staging = serve(memory_broker.url, url_of(copy))
    memory_broker.wait_until_idle()
    with memory_broker.unreachable():
        wait_for("the outage", lambda: production.health().problems)
        assert waits(staging)
    publish(production)
    memory_broker.wait_until_idle()
    assert balance(path) == 1_008


def applied(server, schema="public"):
    with server.connect() as connection:
        return connection.execute(f"SELECT COUNT(*) FROM {schema}.tallymq_inbox").fetchone()[0]


@pytest.mark.needs_postgres
def test_a_namesake_on_another_server_waits_unless_it_has_replaced_the_first(serve, cluster, topic, caplog):
    with Postgres() as first, Postgres() as second:
        production = serve(cluster.url, first.url, topic, ignore)
        staging = serve(cluster.url, second.url, topic, ignore)
        wait_for("the copy to wait", lambda: waits(staging))
        assert len(conflicts(production, topic)) == 1
        staging.close()

        # A restart, which the first process has not noticed. It changes the server as a failover does.
        caplog.clear()
        first.kill()
        first.start()
        first.wait_ready()
        successor = serve(cluster.url, first.url, topic, ignore)
        production.close()
        publish(successor, topic=topic)
        wait_for("the messages", lambda: applied(first) == 8)
        assert "another database" not in caplog.text
        successor.close()


@pytest.mark.needs_postgres
@pytest.mark.needs_pgbouncer
def test_a_promoted_replica_behind_a_pooler_waits_for_nothing(serve, cluster, topic, caplog):
    with ExitStack() as stack:
        pair = PostgresPair(stack, is_synchronous=True)
        direct = serve(cluster.url, pair.primary.url, topic, ignore)
        pooled = serve(cluster.url, pair.connect, topic, ignore)
        pair.fail_over()
        # The first consumer still names the dead server.
        successor = serve(cluster.url, pair.connect, topic, ignore)
        publish(successor, topic=topic)
        wait_for("the messages", lambda: applied(pair) == 8)
        assert "The consumers of" not in caplog.text
        for tally in (direct, pooled, successor):
            tally.close()


@pytest.mark.needs_postgres
def test_a_second_schema_waits_until_the_command_that_health_names(serve, cluster, topic, postgres, bare_cli):
    clients = []
    for name in ("acme", "zeta"):
        with postgres.connect() as connection:
            connection.execute(f"CREATE SCHEMA {name}")
        clients.append(serve(cluster.url, f"{postgres.url}&options=-csearch_path%3D{name}", topic, ignore))
    first, second = clients
    assert waits(second)
    publish(first, topic=topic)
    wait_for("the messages", lambda: applied(postgres, "acme") == 8)

    command = re.search("`tallymq (.*)`", conflicts(first, topic)[0])[1]
    assert bare_cli("--server", cluster.url.removeprefix("tally://"), *command.split(), "--yes").code == Exit.OK
    wait_for("the move", lambda: waits(first) and not waits(second))
    publish(second, topic=topic)
    wait_for("the later messages", lambda: applied(postgres, "zeta") == 8)


@pytest.mark.needs_postgres
def test_a_role_that_cannot_write_heartbeats_is_identified_too(serve, cluster, topic, postgres, path):
    with Tally(cluster.url, inbox=postgres.url) as owner:
        owner.migrate()
    with postgres.connect() as connection:
        connection.execute("CREATE ROLE reader LOGIN")
        connection.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON tallymq_inbox TO reader")
    serve(cluster.url, url_of(path), topic)
    assert waits(serve(cluster.url, lambda: psycopg.connect(postgres.url, user="reader"), topic, ignore))


@pytest.mark.soak
def test_production_keeps_the_group_when_the_metadata_leader_dies(serve, tmp_path, path, copy):
    with Cluster.create(tmp_path / "nodes") as cluster:
        cluster.start()
        cluster.create_topic("orders")
        production = serve(cluster.url, url_of(path))
        staging = serve(cluster.url, url_of(copy))
        assert waits(staging)
        cluster.node(cluster.wait_leaders()[0]).kill()
        wait_for("the new leader's report", lambda: conflicts(production, "orders"))
        publish(production, 32)
        wait_for("the messages", lambda: balance(path) == 1_032)
        assert ask(copy, "SELECT * FROM tallymq_inbox") == []
        staging.close()
        production.close()


@pytest.mark.soak
def test_a_copy_takes_nothing_after_it_and_all_nodes_have_restarted_without_production(serve, tmp_path, path, copy):
    with Cluster.create(tmp_path / "nodes") as cluster:
        cluster.start()
        cluster.create_topic("orders")
        production = serve(cluster.url, url_of(path))
        staging = serve(cluster.url, url_of(copy))
        wait_for("the exclusion", lambda: "group move" in str(conflicts(production, "orders")))
        publish(production, 1)
        wait_for("the first message", lambda: balance(path) == 1_001)
        production.close()
        publish(staging)
        staging.close()
        for node in cluster.nodes:
            node.kill()
        cluster.start()
        staging = serve(cluster.url, url_of(copy))
        wait_for("the copy to wait", lambda: waits(staging))
        production = serve(cluster.url, url_of(path))
        wait_for("the messages", lambda: balance(path) == 1_009)
        assert ask(copy, "SELECT * FROM tallymq_inbox") == []
        staging.close()
        production.close()
