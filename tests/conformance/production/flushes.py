"""The scenarios for a process that is frozen after a flush. No check comes, so none can cover for the client."""

import time

from tests.conformance.broker import label_of
from tests.conformance.production.steps import TIMEOUT_MS, expect_committed
from tests.conformance.rig import Rig, expect, scenario

FROZEN_S = 45
"""Longer than a node keeps a silent connection."""


def visible(rig: Rig) -> list[str]:
    return sorted(map(label_of, rig.broker.stored(rig.broker.outgoing)))


@scenario("serverless-functions-cron-jobs-and-other-short-lived-processes")
def a_flush_says_whether_the_broker_has_the_commit(rig: Rig) -> None:
    rig.start(topic="", timeout_ms=TIMEOUT_MS)
    # A library may learn of the commit on any connection, also before the reply to its COMMIT.
    rig.database_link.act_before_reply(lambda: "paid" in rig.database.effects(), rig.broker_link.refuse)
    sender = rig.transfer("paid")
    expect_committed(sender)
    expect("a flush during an outage", rig.program.flush(timeout_ms=200), False)

    rig.broker_link.heal()
    expect("a flush after the outage", rig.program.flush(TIMEOUT_MS), True)
    with rig.program.paused():
        expect("the visible messages", visible(rig), [sender.label])


@scenario("serverless-functions-cron-jobs-and-other-short-lived-processes")
def a_flush_waits_for_no_open_transaction(rig: Rig) -> None:
    rig.start(timeout_ms=TIMEOUT_MS)
    expect("a flush with nothing to do", rig.program.flush(TIMEOUT_MS), True)
    handler = rig.deliver("handling")
    sender = rig.program.begin("open")
    for transaction in (handler, sender):
        expect("the error of an INSERT", transaction.write(), None)
        expect("the error of a publish", transaction.publish(rig.broker.outgoing), None)
    expect_committed(rig.transfer("ended"))
    expect("a flush beside open transactions", rig.program.flush(TIMEOUT_MS), True)
    expect("the transactions that the broker knows to have committed", len(rig.broker.transactions("committed")), 1)

    handler.send("return")
    sender.send("return")
    rig.drain()
    rig.expect_agreement(sender)


@scenario("serverless-functions-cron-jobs-and-other-short-lived-processes", is_slow=True)
def a_frozen_process_has_sent_its_message_and_goes_on_after_a_thaw(rig: Rig) -> None:
    rig.start(topic="")
    expect_committed(rig.transfer("before"))
    expect("a flush", rig.program.flush(TIMEOUT_MS), True)
    with rig.program.paused():
        thaw_time = time.monotonic() + FROZEN_S
        expect("the visible messages", visible(rig), ["before"])
        rig.wait_for("the time of the thaw", lambda: time.monotonic() > thaw_time)
    expect_committed(rig.transfer("thawed"))
    expect("a flush after the thaw", rig.program.flush(TIMEOUT_MS), True)
    expect("the visible messages", visible(rig), ["before", "thawed"])
