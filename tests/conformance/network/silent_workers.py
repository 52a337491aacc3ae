"""The scenarios for a worker whose machine vanishes inside a handler. Nobody ends its session by hand."""

import time

from tests.conformance.production.lost_workers import apply_after_one_crash
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario
from tests.support.network import run

LEASE_MS = 30_000
IDLE_S = 45
"""Longer than the keepalives and the timeout below take to end a dead client's session."""
TCP_TIMEOUT_MS = 30_000
PATIENCE_S = 120


def start(rig: Rig, **options: object) -> Transaction:
    """Return a handler that holds its locks."""
    rig.bypasses_database_link = True
    rig.start(lease_ms=LEASE_MS, **options)
    handler = rig.deliver("locked")
    expect("the error of an INSERT", handler.write(), None)
    rig.broker.send("behind", key="locked")
    return handler


def vanish(rig: Rig) -> str:
    """Drop the packets of the handler's connection, kill its process, and let a successor finish the key."""
    database = rig.database
    query = "SELECT client_port FROM pg_stat_activity WHERE datname = current_database() AND backend_xid IS NOT NULL"
    (port,) = database.run(query)
    table = f"inet {database.name}"
    run("nft", f"add table {table}; add chain {table} input {{ type filter hook input priority 0; }}")
    for end in "sd":
        run("nft", f"add rule {table} input ip daddr 127.0.0.1 tcp {end}port {port} drop")
    rig.program.kill()
    began_s = time.monotonic()
    database.run("SELECT pg_advisory_unlock_all()")

    def is_finished() -> bool:
        if handler := rig.program.take_handler():
            apply_after_one_crash(handler)
        return "behind" in database.effects()

    rig.start(lease_ms=LEASE_MS)
    rig.program.wait_for("the key's messages", is_finished, pause_s=0.1, timeout_s=PATIENCE_S)
    expect("the rows", database.effects(), ["locked", "behind"])
    return f"longest delivery {time.monotonic() - began_s:.1f} s"


@scenario("tcp-keepalives-and-timeouts-on-postgresql", database="postgresql")
def a_worker_vanishes_between_two_statements(rig: Rig) -> str:
    start(rig)
    # The server's last reply must be acknowledged, which TCP may delay by 200 ms.
    acknowledged_s = time.monotonic() + 1
    rig.wait_for("an idle connection", lambda: time.monotonic() > acknowledged_s)
    return vanish(rig)


@scenario("tcp-keepalives-and-timeouts-on-postgresql", database="postgresql")
def a_worker_with_the_timeout_vanishes_before_a_reply(rig: Rig) -> str:
    handler = start(rig, database_tcp_timeout_ms=TCP_TIMEOUT_MS)
    rig.database.run("SELECT pg_advisory_lock(1)")
    handler.send("sql", sql="DO $$ BEGIN PERFORM pg_advisory_xact_lock(1); END $$")
    rig.wait_for("the statement to wait", lambda: rig.database.run(rig.database.dialect.lock_waits))
    return vanish(rig)


@scenario("tcp-keepalives-and-timeouts-on-postgresql", database="postgresql")
def a_live_handler_may_idle_for_longer(rig: Rig) -> None:
    handler = start(rig, database_tcp_timeout_ms=TCP_TIMEOUT_MS)
    end_s = time.monotonic() + IDLE_S
    rig.wait_for("the handler's pause to end", lambda: time.monotonic() > end_s)
    expect("the error of a statement after the pause", handler.sql("SELECT 1"), None)
    handler.send("return")
    rig.program.handler(label="behind").apply()
    rig.drain()
    expect("the rows", rig.database.effects(), ["locked", "behind"])
