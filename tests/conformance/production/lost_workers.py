"""The scenarios for a worker that holds the library's rows: its machine has vanished, or its handler is slow."""

import re
import time
from dataclasses import replace

from tests.conformance.database import POSTGRESQL
from tests.conformance.production.managed import create_account
from tests.conformance.production.steps import apply_in_first_attempt, expect_committed, wait_ready
from tests.conformance.program import Transaction
from tests.conformance.receiving import send_as_repaired_handler
from tests.conformance.rig import Rig, expect, scenario

LEASE_MS = 5_000
RESUMED_S = 15
"""Keys flow within 3 s after a short lock. The rest is room for a busy machine."""
BATCH = 200
"""If each try of these messages took a second, no wait of the runner would see the end of the first round."""
ADVICE = re.compile(r"SELECT pg_terminate_backend\((\d+)\)|KILL (\d+)")
KEEPALIVES = "tcp_keepalives_idle", "tcp_keepalives_interval", "tcp_keepalives_count", "tcp_user_timeout"


def advice_in_health(rig: Rig) -> list[re.Match[str]]:
    health = rig.program.health()
    assert health["live"], f"the client is not live, although no restart would help: {health}"
    return list(ADVICE.finditer(" ".join(health["problems"])))


def apply_after_one_crash(handler: Transaction) -> None:
    assert handler.attempt <= 2, f"the wait for a lock has used an attempt of {handler.label}"
    handler.apply()


@scenario("stuck-messages-after-a-workers-machine-dies")
def the_locks_of_a_vanished_worker_stop_no_other_key(rig: Rig) -> None:
    """The database keeps the dead transactions until the runner follows the advice. One worker is left."""
    database = rig.database
    locked = ["locked-1", "locked-2"]
    rig.start(lease_ms=LEASE_MS)
    for label in locked:
        expect("the error of an INSERT", rig.deliver(label).write(), None)
    rig.wait_for("the open transactions", lambda: len(database.run(database.dialect.idle_writers)) == len(locked))
    dead_sessions = set(database.run(database.dialect.idle_writers))
    ended_sessions = set()
    rig.database_link.proxy.strand()
    rig.program.kill()
    rig.broker.send("behind", key=locked[0])

    rig.start(workers=1)
    others = []

    def serve_another_key() -> None:
        others.append(f"other-{len(others)}")
        rig.deliver(others[-1]).apply()
        rig.wait_for(others[-1], lambda: others[-1] in database.effects())

    rig.program.wait_for("advice in health", lambda: serve_another_key() or advice_in_health(rig), pause_s=0.5)
    for _ in range(4):
        serve_another_key()
    logged = " ".join(event["text"] for event in rig.program.peek_all(event="log"))
    assert ADVICE.search(logged), "the log does not say how to end the blocking session"

    def follow_advice() -> bool:
        for advice in advice_in_health(rig):
            session = int(advice[1] or advice[2])
            assert session in dead_sessions, f"the advice would end another session: {advice[0]}"
            if session not in ended_sessions:
                ended_sessions.add(session)
                database.run(advice[0])
        return ended_sessions == dead_sessions

    rig.handle_until("advice for each dead session", follow_advice, apply_after_one_crash)
    rig.drain(apply_after_one_crash)
    rig.expect_handled(*locked, "behind", *others)
    effects = database.effects()
    assert effects.index(locked[0]) < effects.index("behind"), f"the key's order is lost: {effects}"
    wait_ready(rig)


@scenario("stuck-messages-after-a-workers-machine-dies", is_slow=True)
def a_lock_on_a_reapplied_messages_row_without_the_epoch_stops_no_other_key(rig: Rig) -> None:
    broker = rig.broker
    database = rig.database
    rig.start(workers=1)
    send_as_repaired_handler(rig, "locked", first_copy_time_ms=0)
    rig.drain()
    (message,) = broker.stored(broker.incoming)
    database.run("DELETE FROM tallymq_inbox")
    database.run("BEGIN")
    database.run(f"INSERT INTO tallymq_inbox VALUES ('{broker.group}', '{message.outbox_id}', '', 0, 0, 1)")
    broker.admin.reset_group(broker.group, broker.incoming, to="earliest", reapply=True)
    rig.wait_for("advice in health", lambda: advice_in_health(rig))
    rig.deliver("other").apply()
    database.run("ROLLBACK")
    rig.drain()
    rig.expect_handled("locked", "locked", "other")


def abandon_a_batch(rig: Rig) -> list[str]:
    """Lease a batch and let it expire. Keep each message's inbox row or key locked, in an open transaction."""
    broker = rig.broker
    labels = [f"frozen-{number}" for number in range(BATCH)]
    broker.send_together(labels)
    messages = []
    while len(messages) < BATCH:
        messages += broker.lease_many(BATCH)
    place = f"'{broker.group}', '{broker.incoming}'"
    inbox_rows = [f"({place}, '{each.inbox_id}', 0, 0, 1)" for each in messages[::2]]
    key_rows = [f"({place}, '{each.key_hash}', 0, 1, 1)" for each in messages[1::2]]
    inbox = "tallymq_inbox (consumer_group, topic, message_id, queue, queue_offset, created_ms)"
    rig.database.run("BEGIN")
    rig.database.run(f"INSERT INTO {inbox} VALUES {', '.join(inbox_rows)}")
    rig.database.run(f"INSERT INTO tallymq_turn VALUES {', '.join(key_rows)}")
    broker.abandon(*messages)
    rig.wait_for("the end of the leases", lambda: broker.leased(broker.incoming) == 0)
    return labels


@scenario("stuck-messages-after-a-workers-machine-dies", is_slow=True)
def the_batch_of_a_frozen_worker_stops_no_other_key(rig: Rig) -> str:
    """Its messages come as suspects, which run alone and before all others."""
    broker = rig.broker
    database = rig.database
    (holder,) = database.run("SELECT pg_backend_pid()" if database.dialect is POSTGRESQL else "SELECT CONNECTION_ID()")
    frozen = abandon_a_batch(rig)
    rig.bypasses_database_link = True
    rig.start()
    began = time.monotonic()
    others = [f"other-{number}" for number in range(4)]

    def serve(label: str) -> float:
        sent = time.monotonic()
        rig.deliver(label).apply()
        return time.monotonic() - sent

    def warnings() -> list[str]:
        return [event["text"] for event in rig.program.peek_all(event="log") if "blocked message" in event["text"]]

    broker.send(others[0])
    first_warning = rig.program.wait_for("a warning", warnings)[0]
    assert "has 1 blocked message" in first_warning, f"the first try was not reported: {first_warning}"
    advice = rig.program.wait_for("advice in health", lambda: advice_in_health(rig))
    named_s = time.monotonic() - began
    expect("the named sessions", [int(each[1] or each[2]) for each in advice], [holder])
    first = rig.program.handler(label=others[0])
    waits_s = [time.monotonic() - began]
    # The first handler stays open. If its insert had left a gap locked, the others could not insert their rows.
    waits_s += map(serve, others[1:])
    first.apply()

    database.run("ROLLBACK")
    rig.drain(apply_after_one_crash)
    rig.expect_handled(*frozen, *others)
    return f"health named the session after {named_s:.1f} s, and new keys waited up to {max(waits_s):.1f} s"


@scenario("stuck-messages-after-a-workers-machine-dies")
def the_keys_flow_soon_after_a_short_lock(rig: Rig) -> None:
    """All workers wait at once. That must not give their messages the long delays that suit a lasting block."""
    database = rig.database
    keys = [f"key-{number}" for number in range(8)]
    rig.start(workers=len(keys), pool_size=2 * len(keys))
    rig.broker.send(*keys)
    rig.drain()

    database.run("BEGIN")
    expect("the locked rows", len(database.run("SELECT turn FROM tallymq_turn FOR UPDATE")), len(keys))
    for key in keys:
        rig.broker.send(f"{key}-locked", key=key)

    def postponed() -> int:
        return sum(queue.waiting for queue in rig.broker.admin.describe_group(rig.broker.group).queues)

    # On a busy machine, the first may be back with a worker before the last has returned.
    rig.wait_for("most messages to be postponed", lambda: postponed() >= len(keys) - 2)
    database.run("COMMIT")

    def is_finished() -> bool:
        while handler := rig.program.take_handler():
            apply_in_first_attempt(handler)
        return len(database.effects()) == 2 * len(keys)

    rig.program.wait_for("the keys to flow again", is_finished, timeout_s=RESUMED_S)
    rig.expect_handled(*keys, *(f"{key}-locked" for key in keys))


@scenario("stuck-messages-after-a-workers-machine-dies", is_slow=True)
def a_message_behind_a_live_handler_takes_effect_once_and_in_order(rig: Rig) -> None:
    """The first process is paused for longer than its lease, and then commits."""
    rig.start(lease_ms=LEASE_MS)
    slow = rig.deliver("slow")
    expect("the error of an INSERT", slow.write(), None)
    rig.broker.send("behind", key="slow")
    with rig.program.another() as program:
        second = replace(rig, program=program)
        with rig.program.paused():
            second.start()
            second.wait_for("advice in health", lambda: advice_in_health(second))
            second.deliver("other").apply()
        slow.send("return")
        rig.stop()
        second.drain(apply_after_one_crash)
        wait_ready(second)
        second.stop()
    expect("the rows of the key", [label for label in rig.database.effects() if label != "other"], ["slow", "behind"])
    rig.expect_handled("slow", "behind", "other")


def settings_in(rig: Rig, transaction: Transaction, expression: str) -> str:
    """Return the value of an expression in a transaction, and commit that."""
    count = len(rig.database.effects())
    expect("the error of an INSERT", transaction.sql(f"INSERT INTO effect (label) SELECT {expression}"), None)
    transaction.send("return")
    rig.wait_for("the commit", lambda: len(rig.database.effects()) > count)
    return rig.database.effects()[-1]


def joined(*settings: str) -> str:
    return "concat_ws(' ', " + ", ".join(f"current_setting('{name}')" for name in settings) + ")"


@scenario("stuck-messages-after-a-workers-machine-dies")
def a_handler_keeps_the_lock_timeout_of_its_connection(rig: Rig) -> None:
    database = rig.database
    if database.dialect is POSTGRESQL:
        expression = joined("lock_timeout")
        wanted = "47s"
        database.run(f"ALTER DATABASE {database.name} SET lock_timeout = '{wanted}'")
    else:
        expression = "CONCAT(@@innodb_lock_wait_timeout)"
        (wanted,) = database.run(f"SELECT {expression}")
    rig.broker.send("suspect")
    rig.broker.abandon(rig.broker.lease())
    rig.start(workers=1)
    expect("a suspect's lock timeout", settings_in(rig, rig.program.handler(label="suspect"), expression), wanted)
    for label in ("first", "second"):
        expect("a handler's lock timeout", settings_in(rig, rig.deliver(label), expression), wanted)


@scenario("tcp-keepalives-and-timeouts-on-postgresql", database="postgresql")
def only_a_handlers_transaction_has_keepalives(rig: Rig) -> None:
    expression = joined(*KEEPALIVES)
    (defaults,) = rig.database.run(f"SELECT {expression}")

    def settings_with(label: str, **options: object) -> str:
        rig.start(workers=1, **options)
        found = settings_in(rig, rig.deliver(label), expression)
        rig.drain()
        rig.stop()
        return found

    rig.start(workers=1)
    timeout_ms = defaults.split()[-1] if "tcp_timeout" in rig.program.lacks else "30000"
    expect("the settings by default", settings_in(rig, rig.deliver("default"), expression), f"15 5 3 {timeout_ms}")
    sender = rig.program.begin("sender")
    sender.publish(rig.broker.outgoing)
    expect("a sender's settings", settings_in(rig, sender, expression), defaults)
    rig.drain()
    rig.stop()
    without_keepalives = settings_with("off", database_keepalive=False)
    expect("the keepalives, if they are off", without_keepalives.split()[:-1], defaults.split()[:-1])

    for name, value in (("tcp_keepalives_idle", 7), ("tcp_keepalives_count", 4), ("tcp_user_timeout", 40_000)):
        rig.database.run(f"ALTER DATABASE {rig.database.name} SET {name} = {value}")
    expect("the stricter settings", settings_with("both", database_tcp_timeout_ms=20_000), "7 5 3 20000")
    expect("the stricter settings", settings_with("lax", database_tcp_timeout_ms=50_000), "7 5 3 40000")


@scenario("tcp-keepalives-and-timeouts-on-postgresql", database="postgresql")
def a_server_that_refuses_keepalives_keeps_working(rig: Rig) -> None:
    rig.database_link.misspell("tcp_keepalives_idle")
    rig.start()
    rig.broker.send("first", "second", "third")
    rig.drain(apply_in_first_attempt)
    expect_committed(rig.transfer("sent"))
    rig.expect_handled("first", "second", "third", "sent")
    wait_ready(rig)


@scenario("tcp-keepalives-and-timeouts-on-postgresql", database="postgresql")
def a_consumer_works_without_the_right_to_call_set_config(rig: Rig) -> None:
    """Some take that right away, so that a query cannot change the tenant of row-level security."""
    create_account(rig.database)
    rig.database.run("REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC")
    rig.start()
    rig.broker.send("first", "second", key="tenant")
    rig.drain(apply_in_first_attempt)
    expect("the rows", rig.database.effects(), ["first", "second"])
    warnings = [event for event in rig.program.peek_all(event="log", level="warning") if "set_config" in event["text"]]
    expect("the warnings that name set_config", len(warnings), 1)
