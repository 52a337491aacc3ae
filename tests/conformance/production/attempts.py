"""The scenarios for handlers that postpone a message, or act on its last attempt."""

from tests.conformance.broker import NEVER_MS
from tests.conformance.rig import Rig, expect, scenario


@scenario("snooze-postponing-a-message-without-using-an-attempt")
def postponing_rolls_back_and_keeps_the_attempt(rig: Rig) -> None:
    rig.broker.allow_attempts(1)
    rig.start()
    rig.broker.send("poll", "next", key="order")
    for delay_ms in (0, 50, 50):
        handler = rig.program.handler()
        expect("the key's next message", handler.label, "poll")
        expect("its attempt", handler.attempt, 1)
        handler.write()
        handler.publish(rig.broker.outgoing)
        handler.send("postpone", delay_ms=delay_ms)
    rig.drain(rig.forward)
    expect("the rows", rig.database.effects(), ["poll", "next"])
    rig.expect_agreement()
    expect("the logged errors", rig.program.peek_all(event="log", level="error"), [])


@scenario("snooze-postponing-a-message-without-using-an-attempt")
def a_postponed_message_waits_in_the_lag_and_frees_its_worker(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    rig.start(has_database=False, workers=1)
    broker.send("poll", "next", key="order")
    rig.program.handler(label="poll").send("postpone", delay_ms=NEVER_MS)
    rig.deliver("other").send("return")
    rig.wait_for("the leases to end", lambda: not broker.leased(broker.incoming))
    expect("the lag", broker.lag(), 2)
    expect("another consumer's message", broker.lease(wait_ms=0), None)
    expect("further calls of the handler", rig.program.peek_all(event="handling"), [])


@scenario("detecting-the-last-attempt")
def a_handler_marks_its_job_as_failed_in_the_last_attempt(rig: Rig) -> None:
    rig.broker.allow_attempts(2)
    rig.start()
    first = rig.deliver("job")
    expect("last_attempt in the first attempt", first.event["last_attempt"], wanted=False)
    first.send("throw")
    last = rig.program.handler()
    expect("last_attempt in the second attempt", last.event["last_attempt"], wanted=True)
    last.sql("SAVEPOINT job")
    last.write()
    last.sql("INSERT INTO effect (label) VALUES (NULL)")
    last.sql("ROLLBACK TO SAVEPOINT job")
    last.sql("INSERT INTO effect (label) VALUES ('failed')")
    last.send("return")
    rig.drain()
    rig.expect_handled("failed")
