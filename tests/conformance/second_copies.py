"""The scenarios for a message that is sent again after the group has passed over its first copy."""

from tallymq.proto.headers import REJECTED_BEFORE, SKIPPED_BEFORE, UNRECORDED
from tests.conformance.program import Transaction
from tests.conformance.receiving import LEASE_MS, send_as_repaired_handler
from tests.conformance.rig import Rig, expect, scenario
from tests.support.sdk.keeping import shop_of


def apply_only_shipped(handler: Transaction) -> None:
    if handler.label == "shipped":
        handler.apply()
    else:
        handler.send("throw")


def expect_refused_copy(rig: Rig, label: str, reason: str = REJECTED_BEFORE) -> None:
    expect("the start of the copy's reason", rig.broker.dead_letters()[label].partition(":")[0], reason)


@scenario("returning-dead-letters")
def a_resent_dead_letter_is_not_applied_after_its_keys_later_messages(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    with shop_of(f"tally://{rig.broker_link.proxy.address}", broker.incoming) as shop:
        shop.send({"label": "lost"}, key="other")
        broker.admin.reset_group(broker.group, broker.incoming, to="latest")
        shop.send({"label": "paid"}, {"label": "shipped"}, key="order")
        rig.start()
        rig.drain(apply_only_shipped)
        shop.resend()
    rig.drain()
    rig.expect_handled("shipped", "lost", dead=("paid",))
    expect_refused_copy(rig, "paid")

    broker.admin.redrive_dead_letters(broker.group, broker.incoming, reason=REJECTED_BEFORE, include_overtaken=True)
    rig.drain()
    rig.expect_handled("shipped", "lost", "paid", dead=("paid",))


@scenario("returning-dead-letters")
def an_unmarked_copy_does_not_bring_back_a_dead_letter_but_a_reset_does(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    rig.start()
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=0)
    broker.send("shipped", key="k")
    rig.drain(apply_only_shipped)
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=0)
    rig.drain()
    rig.expect_handled("shipped", dead=("paid",))
    expect_refused_copy(rig, "paid")

    broker.admin.reset_group(broker.group, broker.incoming, to="earliest", include_overtaken=True)
    rig.drain()
    rig.expect_handled("shipped", "paid")


@scenario("returning-dead-letters")
def a_dead_letter_of_a_replay_stops_its_copy(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    rig.start()
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=0)
    broker.send("shipped", key="k")
    rig.drain()
    for table in ("effect", "tallymq_inbox"):
        rig.database.run(f"DELETE FROM {table}")
    broker.admin.reset_group(broker.group, broker.incoming, to="earliest", reapply=True)
    rig.drain(apply_only_shipped)
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=1)
    rig.drain()
    rig.expect_handled("shipped", dead=("paid",))


@scenario("returning-dead-letters", is_slow=True)
def a_dead_letter_that_has_killed_its_consumer_stops_its_copy(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=0)
    broker.abandon(broker.lease())
    rig.start(lease_ms=LEASE_MS)
    rig.program.handler()
    rig.program.kill()
    broker.send("shipped", key="k")
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=1)
    rig.start()
    rig.drain()
    rig.expect_handled("shipped", dead=("paid",))
    expect_refused_copy(rig, "paid")


@scenario("returning-dead-letters")
def a_dead_letter_whose_rows_are_refused_says_so(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    rig.start()
    rig.database.run("ALTER TABLE tallymq_inbox ADD CONSTRAINT only_messages CHECK (queue_offset >= 0)")
    broker.send("paid", key="k")
    rig.drain(apply_only_shipped)
    expect("the end of the reason", broker.dead_letters()["paid"][-len(UNRECORDED) :], UNRECORDED)


@scenario("skip-horizons")
def the_copy_of_a_skipped_message_is_not_applied_until_it_is_redriven(rig: Rig) -> None:
    broker = rig.broker
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=0)
    broker.admin.reset_group(broker.group, broker.incoming, to="latest")
    rig.start()
    broker.send("shipped", key="k")
    rig.drain()
    send_as_repaired_handler(rig, "paid", first_copy_time_ms=1)
    rig.drain()
    rig.expect_handled("shipped", dead=("paid",))
    expect_refused_copy(rig, "paid", SKIPPED_BEFORE)

    broker.admin.redrive_dead_letters(broker.group, broker.incoming, include_overtaken=True)
    rig.drain()
    rig.expect_handled("shipped", "paid")


@scenario("repairs")
def a_handler_that_runs_again_after_a_reset_does_not_bring_back_a_skipped_message(rig: Rig) -> None:
    broker = rig.broker
    rig.start()
    broker.send("paid", key="order")
    rig.drain(rig.forward)
    rig.published()
    broker.admin.create_group(broker.group, topic=broker.outgoing)
    broker.admin.reset_group(broker.group, broker.outgoing, to="latest")
    broker.send("shipped", key="order", topic=broker.outgoing)
    for table in ("effect", "tallymq_inbox"):
        rig.database.run(f"DELETE FROM {table}")
    broker.admin.reset_group(broker.group, broker.incoming, to="earliest")
    rig.drain(rig.forward)
    rig.published()
    rig.stop()

    # The client now plays the next service, which has skipped the first copy.
    rig.database.run("DELETE FROM effect")
    rig.start(topic=broker.outgoing)
    rig.drain(topic=broker.outgoing)
    expect("the rows", rig.database.effects(), ["shipped"])
    (letter,) = broker.admin.list_dead_letters(broker.group, broker.outgoing)
    expect("the start of the copy's reason", letter.reason.partition(":")[0], SKIPPED_BEFORE)
