"""Java and Node.js on databases that the scenarios do not set up. Python and Go have such tests of their own."""

import time
from dataclasses import replace

import psycopg
import pytest

from tallymq import Step
from tests.conformance.libraries import command_of
from tests.conformance.production import lost_workers
from tests.conformance.production.databases import COUNTED_S, SETTLED_S
from tests.conformance.production.managed import create_account, read_only_spell
from tests.conformance.production.starter import starter_of
from tests.conformance.rig import expect, scenario
from tests.conformance.runner import assert_conforms
from tests.support.servers import PgBouncer

pytestmark = [pytest.mark.soak, pytest.mark.needs_postgres]
JAVA = pytest.param("Java", marks=pytest.mark.needs_java)
NODE = pytest.param("Node.js", marks=pytest.mark.needs_npm)


class RoomyPgBouncer(PgBouncer):
    """Serves every database, with room for the transactions that a lost worker leaves open."""

    def set_up(self):
        super().set_up()
        with (self.folder / "pgbouncer.ini").open("a", encoding="utf-8") as settings:
            settings.write("default_pool_size = 8\nignore_startup_parameters = extra_float_digits\n")
            settings.write(f"[databases]\n* = host=127.0.0.1 port={self._postgres.port} user=bank\n")


@pytest.mark.needs_pgbouncer
@pytest.mark.parametrize("library", [JAVA, NODE])
def test_the_wait_for_the_librarys_rows_is_bounded_behind_pgbouncer(library, tmp_path):
    def behind_pgbouncer(direct):
        def play(rig):
            if library == "Java":
                # The account is the program's only way into its URL. PgBouncer before 1.21 keeps no named statements.
                rig.database.user += "&prepareThreshold=0"
            with RoomyPgBouncer(rig.database.server) as pooler:
                rig.database_link.proxy.lead_to(f"127.0.0.1:{pooler.port}")
                direct.play(rig)
                rig.stop()

        play.__name__ = direct.name
        return replace(direct, play=play)

    scenarios = [
        behind_pgbouncer(lost_workers.the_locks_of_a_vanished_worker_stop_no_other_key),
        behind_pgbouncer(lost_workers.a_handler_keeps_the_lock_timeout_of_its_connection),
    ]
    assert_conforms(command_of(library), tmp_path, scenarios=scenarios)


@pytest.mark.needs_java
@pytest.mark.needs_mariadb
def test_javas_loops_back_off_after_a_start_on_a_read_only_database(tmp_path):
    """Each try costs a login. A loop that repeats every second would reach the limit by itself."""

    @scenario("read-only-spells")
    def count_logins(rig):
        proxy = rig.database_link.proxy

        def let_pass(seconds):
            end = time.monotonic() + seconds
            rig.wait_for(f"{seconds} s", lambda: time.monotonic() > end)

        create_account(rig.database)
        with read_only_spell(rig):
            rig.start(fail_fast=False)
            let_pass(SETTLED_S)
            earlier = proxy.accepted
            let_pass(COUNTED_S)
            logins = proxy.accepted - earlier
        assert logins < COUNTED_S, f"the client has logged in {logins} times in {COUNTED_S} s"
        return f"{logins} logins in {COUNTED_S} s"

    assert_conforms(command_of("Java"), tmp_path, "mariadb", [count_logins])


@pytest.mark.needs_java
def test_the_wait_for_a_barrier_does_not_count_towards_javas_time_limit(tmp_path):
    @scenario("stuck-messages-after-a-workers-machine-dies")
    def block_an_action(rig):
        broker = rig.broker

        def is_reported():
            expect("the dead letters", list(broker.dead_letters()), [])
            return lost_workers.advice_in_health(rig)

        broker.allow_attempts(1)
        rig.start(topic="", saga_topics=[broker.incoming], handler_timeout_ms=1_500)
        with starter_of(rig.broker_link.proxy.address, Step(broker.incoming, group=broker.group)) as starter:
            with psycopg.connect(rig.database.url) as holder:
                holder.execute("LOCK TABLE tallymq_barrier IN SHARE MODE")
                starter.start("order")
                rig.wait_for("advice in health", lambda: starter.ended or is_reported())
                expect("the ended sagas", starter.ended, {})
            expect("the attempt", rig.program.handler().attempt, 1)

    assert_conforms(command_of("Java"), tmp_path, scenarios=[block_an_action])
