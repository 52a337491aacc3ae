"""The scenarios for a database that fails over, is read-only, has few connections, or gets a new password."""

import time

from tests.conformance.production.managed import create_account, old_primary, read_only_spell, rotated_password
from tests.conformance.production.steps import apply_in_first_attempt, expect_committed, wait_health, wait_ready
from tests.conformance.program import Event, Transaction
from tests.conformance.rig import CHECK_AFTER_MS, Rig, expect, scenario
from tests.conformance.sending import count_checks, is_checked_twice_since

WORKERS = 4
SETTLED_S = 30
"""Time enough to rid any pool of an old primary's connections."""
COUNTED_S = 20
LOGINS_MAX = 40


def leave_in_doubt(rig: Rig) -> Transaction:
    """Start a sender that commits, and does not learn that. It holds the only connection, so no check decides yet."""
    rig.start(topic="", pool_size=1, check_after_ms=CHECK_AFTER_MS)
    wait_ready(rig)
    sender, _ = rig.commit_unawares(rig.program.begin, "in-doubt")
    return sender


def cut_database(rig: Rig) -> None:
    rig.database_link.proxy.cut()
    rig.database_link.heal()


@scenario("background-tasks-that-keep-failing")
def health_names_checks_that_fail_after_a_rotation_and_stays_ready(rig: Rig) -> None:
    def names_checks(health: Event) -> bool:
        has_other_problem = any("keeps failing" not in problem for problem in health["problems"])
        assert health["ready"] or has_other_problem, f"a failing loop has ended the readiness: {health}"
        return any("checks keeps failing" in problem for problem in health["problems"])

    create_account(rig.database)
    sender = leave_in_doubt(rig)
    with rotated_password(rig.database):
        cut_database(rig)
        wait_health(rig, "the failing checks", names_checks)
    rig.expect_agreement(sender)
    wait_health(rig, "that checks work again", lambda health: not names_checks(health))


@scenario("database-failover")
def handlers_and_checks_leave_an_old_primary(rig: Rig) -> None:
    """Twice the database's name leads to a read-only server for a while. That server keeps its connections open."""
    link = rig.database_link
    primary = f"127.0.0.1:{rig.database.server.port}"
    labels = [f"credit-{number}" for number in range(WORKERS)]
    create_account(rig.database)
    with old_primary(rig.database) as demoted:
        rig.start(workers=WORKERS, pool_size=WORKERS + 1)
        rig.deliver("before").apply()
        rig.drain()

        link.proxy.lead_to(demoted)
        cut_database(rig)
        link.read_only_count = 0
        rig.broker.send_together(labels)
        rig.handle_until("calls to the old primary", lambda: link.read_only_count >= WORKERS, Transaction.apply)
        link.proxy.lead_to(primary)
        rig.drain(apply_in_first_attempt)
        rig.expect_handled("before", *labels)

        rig.stop()
        sender = leave_in_doubt(rig)
        link.proxy.lead_to(demoted)
        cut_database(rig)
        checks = count_checks(rig)
        rig.wait_for("two checks on the old primary", lambda: is_checked_twice_since(rig, checks))
        link.proxy.lead_to(primary)
        expect("the messages", rig.published(), [sender.label])
        expect_committed(rig.transfer("after"))
        rig.stop()


@scenario("a-read-only-database")
def a_service_starts_during_a_read_only_spell_and_stays_live(rig: Rig) -> None:
    labels = [f"credit-{number}" for number in range(WORKERS)]
    create_account(rig.database)
    rig.broker.send_together(labels)
    with read_only_spell(rig):
        rig.start(fail_fast=False)
        expect_committed(rig.program.call("read"))
        wait_health(rig, "the spell", lambda health: fail_handlers(rig) or (not health["ready"] and health["problems"]))
    rig.drain(apply_in_first_attempt)
    rig.expect_handled(*labels)
    wait_ready(rig)
    expect_committed(rig.transfer("after"))


@scenario("a-read-only-database", is_slow=True)
def logins_back_off_during_a_read_only_spell(rig: Rig) -> str:
    labels = [f"credit-{number}" for number in range(20)]
    proxy = rig.database_link.proxy

    def stay_live_for(seconds: float) -> None:
        end = time.monotonic() + seconds
        wait_health(rig, f"liveness for {seconds} s", lambda _: fail_handlers(rig) or time.monotonic() > end)

    create_account(rig.database)
    rig.start(workers=8, pool_size=10)
    rig.deliver("before").apply()
    rig.drain()
    with read_only_spell(rig):
        rig.broker.send_together(labels)
        stay_live_for(SETTLED_S)
        earlier = proxy.accepted
        stay_live_for(COUNTED_S)
        logins = proxy.accepted - earlier
    assert logins <= LOGINS_MAX, f"the client has logged in {logins} times in {COUNTED_S} s"
    rig.drain(apply_in_first_attempt)
    rig.expect_handled("before", *labels)
    return f"{logins} logins in {COUNTED_S} s"


def fail_handlers(rig: Rig) -> None:
    """Let each handler that was called meet the database's refusal."""
    while handler := rig.program.take_handler():
        handler.apply()


@scenario("too-many-database-connections")
def one_free_connection_serves_all_workers(rig: Rig) -> None:
    labels = [f"credit-{number}" for number in range(3 * WORKERS)]
    create_account(rig.database, connections=1)
    rig.broker.send_together(labels)
    rig.start(workers=WORKERS)
    rig.drain(apply_in_first_attempt)
    rig.expect_handled(*labels)
