"""The scenarios for consumers with an inbox. Those that wait longest come first."""

import time

import xxhash

from tallymq.proto import broker_pb2
from tallymq.proto.derived_ids import cause_text
from tallymq.proto.headers import DERIVED_HEADER, INBOX_PRUNED, REPAIR_HEADER, derived_value
from tallymq.proto.messaging_pb2 import Record
from tests.conformance.broker import QUEUES, label_of
from tests.conformance.program import ProgramError, Transaction
from tests.conformance.rig import CHECK_AFTER_MS, STEPS_MAX, Rig, expect, scenario
from tests.conformance.sending import BAD_STATEMENT, play
from tests.support.waiting import DEADLINE_S

LEASE_MS = 5_000
"""Short enough to wait for, and long enough to be renewed in time on a busy machine."""
YOUNG_MS = 11_000
"""A client need not check the horizon for a message that is younger."""


@scenario("the-inbox")
def a_handler_dies_at_each_step(rig: Rig) -> None:
    rig.start(check_after_ms=CHECK_AFTER_MS, lease_ms=LEASE_MS, workers=STEPS_MAX, pool_size=STEPS_MAX + 4)
    labels = [handler.label for handler, _ in rig.at_each_step(rig.deliver)]
    rig.deliver("untouched")
    rig.program.kill()
    rig.database_link.heal()

    def forward(handler: Transaction) -> None:
        if handler.label == "untouched":
            expect("the attempt after a first crash", handler.attempt, 1)
        rig.forward(handler)

    rig.start()
    rig.drain(forward)
    rig.expect_agreement()
    rig.database.run("DELETE FROM effect WHERE label = 'warm-up'")
    rig.expect_handled(*labels, "untouched")


@scenario("pruned-rows")
def a_message_whose_row_was_pruned_is_not_applied_again(rig: Rig) -> None:
    broker = rig.broker
    rig.start()
    broker.send("old")
    rig.drain()
    (old,) = broker.stored(broker.incoming)
    # The pruning command keeps rows for at least a minute, so the runner makes the same changes itself.
    for queue in range(QUEUES):
        horizon = (broker.group, broker.incoming, queue, old.visible_time_ms + 1, 0)
        rig.database.run(f"INSERT INTO tallymq_pruned VALUES {horizon}")
    rig.database.run("DELETE FROM tallymq_inbox")
    aged_s = max((old.visible_time_ms + YOUNG_MS) / 1_000, time.time() + 3)
    rig.wait_for("the message and the horizon to age", lambda: time.time() > aged_s)

    broker.admin.reset_group(broker.group, broker.incoming, to="earliest")
    send_as_repaired_handler(rig, "second-copy", first_copy_time_ms=old.visible_time_ms)
    broker.send("new")
    rig.drain()
    rig.expect_handled("old", "new", dead=("old", "second-copy"))
    for reason in broker.dead_letters().values():
        expect("the start of the reason", reason[: len(INBOX_PRUNED)], INBOX_PRUNED)
    broker.admin.redrive_dead_letters(broker.group, broker.incoming, message_id=old.id)
    rig.drain()
    rig.expect_handled("old", "new", "old", dead=("second-copy",))


def send_as_repaired_handler(rig: Rig, label: str, first_copy_time_ms: int) -> None:
    topic = rig.broker.incoming
    body = f'{{"label": "{label}"}}'.encode()
    headers = {
        DERIVED_HEADER: derived_value("1" * 32, topic, Record(key=b"k", body=body)),
        REPAIR_HEADER: str(first_copy_time_ms),
    }
    message = broker_pb2.Message(topic=topic, key="k", body=body, headers=headers)
    rig.broker.stub.Send(broker_pb2.SendRequest(messages=[message]), timeout=DEADLINE_S)


@scenario("suspects")
def a_crash_uses_an_attempt_only_of_the_running_suspect(rig: Rig) -> None:
    labels = {"a", "b", "c"}
    rig.broker.allow_attempts(1)
    rig.broker.send(*labels)
    rig.broker.abandon(*[rig.broker.lease() for _ in labels])
    rig.start(lease_ms=LEASE_MS)
    killer = rig.program.handler()
    killer.sql(rig.database.dialect.pause)
    rig.program.kill()
    rig.start()
    rig.drain()
    rig.expect_handled(*labels - {killer.label}, dead=(killer.label,))


@scenario("suspects")
def a_slow_handler_beside_a_suspect_stops_nothing(rig: Rig) -> None:
    rig.broker.send("suspect")
    leased = rig.broker.lease()
    rig.start(lease_ms=LEASE_MS)
    slow = rig.deliver("slow")
    rig.broker.abandon(leased)
    rig.program.handler(label="suspect").apply()
    rig.deliver("later").apply()
    slow.apply()
    rig.drain()
    rig.expect_handled("slow", "suspect", "later")


@scenario("leases")
def a_running_handler_keeps_its_lease(rig: Rig) -> None:
    # The expiry of a running suspect's lease is not refunded, so it would leave a dead letter.
    rig.broker.allow_attempts(1)
    rig.broker.send("slow")
    rig.broker.abandon(rig.broker.lease())
    rig.start(lease_ms=LEASE_MS, workers=1)
    slow = rig.program.handler()
    assert not rig.broker.lease(wait_ms=LEASE_MS + 2_000), "another consumer got the message"
    rig.expect_handled()
    slow.apply()
    rig.drain()
    rig.expect_handled("slow")


@scenario("outages")
def an_outage_of_the_database_uses_no_attempts(rig: Rig) -> None:
    rig.broker.allow_attempts(1)
    rig.start(workers=2, pool_size=3)
    interrupted = rig.deliver("interrupted")
    rig.database_link.refuse()
    interrupted.apply()
    rig.broker.send("during")

    def has_retried() -> bool:
        return rig.database_link.refusals > 5 or bool(rig.broker.dead_letters())

    rig.handle_until("further attempts to connect", has_retried, Transaction.apply)
    rig.database_link.heal()
    rig.drain()
    rig.expect_handled("interrupted", "during")


@scenario("outages")
def a_message_that_breaks_every_connection_becomes_a_dead_letter(rig: Rig) -> None:
    attempts = 2
    free_runs = 4
    runs = []
    rig.broker.allow_attempts(attempts)
    rig.start()
    rig.broker.send("breaker")
    steps = (rig.database.dialect.end_own_connection, "write", "throw")
    rig.drain(lambda handler: runs.append(play(rig, handler, *steps)))
    assert len(runs) <= free_runs + attempts, f"the handler has run {len(runs)} times for {attempts} attempts"
    rig.deliver("next").apply()
    rig.drain()
    rig.expect_handled("next", dead=("breaker",))


@scenario("errors-of-commit")
def a_handler_loses_the_reply_to_commit(rig: Rig) -> None:
    rig.start(check_after_ms=CHECK_AFTER_MS)
    _, point = rig.commit_unawares(rig.deliver, "unconfirmed")
    point.release(replacement=b"")
    rig.drain(rig.forward)
    rig.expect_agreement()
    rig.expect_handled(*map(label_of, rig.broker.stored(rig.broker.incoming)))


@scenario("failed-handlers")
def a_fatal_error_leaves_no_idle_consumer(rig: Rig) -> None:
    rig.start(workers=1, lease_ms=LEASE_MS, check_after_ms=CHECK_AFTER_MS)
    play(rig, rig.deliver("fatal"), "write", "publish", "fatal")
    rig.broker.send("next")
    try:
        rig.drain(rig.forward)
    except ProgramError:  # The process may exit, so that its supervisor restarts it.
        rig.program.kill()
        rig.start()
        rig.drain(rig.forward)
    rig.expect_handled("fatal", "next")
    rig.expect_agreement()


@scenario("failed-handlers")
def failures_use_attempts_and_keep_the_order_of_a_key(rig: Rig) -> None:
    calls = [
        ("flaky", 1, "throw"),
        ("flaky", 2, "return"),
        ("hopeless", 1, "throw"),
        ("hopeless", 2, "throw"),
        ("rejected", 1, "reject"),
        ("last", 1, "return"),
    ]
    rig.broker.allow_attempts(2)
    rig.broker.send("flaky", "hopeless", "rejected", "last", key="k")
    rig.start()
    for label, attempt, ending in calls:
        handler = rig.program.handler()
        expect("the next message and its attempt", (handler.label, handler.attempt), (label, attempt))
        play(rig, handler, "write", "publish", ending)
    rig.drain()
    rig.expect_handled("flaky", "last", dead=("hopeless", "rejected"))
    rig.expect_agreement()


@scenario("transactions-that-end-early")
def a_handler_swallows_an_error(rig: Rig) -> None:
    expect_no_silent_harm(rig, swallowed=("write", BAD_STATEMENT, "return"))


@scenario("transactions-that-end-early")
def a_handler_commits_or_rolls_back_early(rig: Rig) -> None:
    expect_no_silent_harm(
        rig,
        commit_and_return=("write", "COMMIT", "return"),
        commit_and_fail=("COMMIT", "throw"),
        roll_back_and_return=("write", "ROLLBACK", "return"),
        roll_back_and_write=("ROLLBACK", "write", "return"),
    )


def expect_no_silent_harm(rig: Rig, **first_calls: tuple[str, ...]) -> None:
    """Handle each label's message with its steps at first, and correctly if it comes again."""
    rig.start()
    for label, steps in first_calls.items():
        play(rig, rig.deliver(label), *steps)
        rig.drain()
        rows = rig.database.effects().count(label)
        is_reported = rows == 0 and label in rig.broker.dead_letters()
        assert rows == 1 or is_reported, f"{label} was acknowledged with {rows} rows"


@scenario("the-inbox")
def a_reset_applies_nothing_again_unless_asked_to(rig: Rig) -> None:
    broker = rig.broker
    rig.start()
    broker.tally.publish(broker.incoming, b'{"label": "compressed"}' + b" " * 5_000, key="k")
    rig.drain()
    (message,) = broker.stored(broker.incoming)
    expect("the inbox", rig.database.run("SELECT message_id FROM tallymq_inbox"), [message.id])

    rig.database.run("UPDATE tallymq_inbox SET created_ms = 1")
    broker.admin.reset_group(broker.group, broker.incoming, to="earliest")
    rig.drain()
    rig.expect_handled("compressed")
    (created_ms,) = rig.database.run("SELECT created_ms FROM tallymq_inbox")
    assert created_ms >= message.visible_time_ms, "the duplicate has not renewed its inbox row"

    broker.admin.reset_group(broker.group, broker.incoming, to="earliest", reapply=True)
    rig.drain()
    rig.expect_handled("compressed", "compressed")


@scenario("snapshots")
def a_read_after_a_lock_sees_the_latest_commits(rig: Rig) -> None:
    def lock_and_read(transaction: Transaction) -> None:
        rig.database.run("DELETE FROM effect")
        transaction.sql("SELECT 1 FROM account FOR UPDATE")
        # The subquery fails if it still sees the two deleted rows.
        error = transaction.sql("SELECT (SELECT label FROM effect)")
        expect(f"the error of the first read of {transaction.label}", error, None)
        transaction.send("return")

    two_rows = "INSERT INTO effect (label) VALUES ('deleted'), ('deleted')"
    rig.start()
    rig.database.run(two_rows)
    sender = rig.program.begin("sender")
    lock_and_read(sender)
    sender.outcome()

    rig.database.run(two_rows)
    send_as_repaired_handler(rig, "old", first_copy_time_ms=1)  # Its age makes the client read the horizons.
    handler = rig.program.handler()
    # These would wait if the client had locked the gap in which a missing watermark belongs.
    others = [rig.deliver(label) for label in "abc"]
    for each in (handler, *others):
        lock_and_read(each)
    rig.drain()
    rig.expect_handled()


@scenario("stale-deliveries")
def a_stale_delivery_is_not_applied(rig: Rig) -> None:
    rig.broker.allow_attempts(1)
    rig.start()
    rig.broker.send("first", key="a")
    rig.drain()
    # This key's hash has its top bit set, which shows signed arithmetic.
    expect("the key locks", rig.database.run("SELECT turn FROM tallymq_turn"), [xxhash.xxh64_hexdigest(b"a")])
    rig.database.run(f"UPDATE tallymq_turn SET token = {2**62}")
    rig.broker.send("behind-its-key", key="a")
    rig.drain()
    rig.database.run("UPDATE tallymq_turn SET turn = CONCAT('queue ', queue)")
    rig.broker.send("behind-its-queue", key="a")
    rig.drain()
    rig.expect_handled("first", dead=("behind-its-key", "behind-its-queue"))


@scenario("repairs")
def a_repair_or_a_replay_does_not_pay_the_next_service_twice(rig: Rig) -> None:
    broker = rig.broker

    def pay_twice(handler: Transaction) -> None:
        handler.apply(broker.outgoing, broker.outgoing)

    rig.start()
    broker.send("order")
    rig.drain(pay_twice)
    rig.published()
    broker.admin.reset_group(broker.group, broker.incoming, to="earliest", reapply=True)
    rig.drain(pay_twice)
    rig.published()
    for table in ("effect", "tallymq_inbox", "tallymq_turn"):
        rig.database.run(f"DELETE FROM {table}")
    broker.admin.reconcile(broker.group, broker.incoming, inbox=rig.database.url, repair=True)
    rig.drain(pay_twice)
    rig.expect_handled("order")
    rig.published()
    rig.stop()

    # The client now plays the next service, which gets three copies of each of the two payments.
    rig.database.run("DELETE FROM effect")
    broker.admin.create_group(broker.group, topic=broker.outgoing)
    rig.start(topic=broker.outgoing)
    rig.drain(topic=broker.outgoing)
    expect("the payments", len(rig.database.effects()), 2)
    has_time = [bool(message.first_copy_time_ms) for message in broker.stored(broker.outgoing)]
    expect("which copies have a repair time", has_time, [False] * 2 + [True] * 4)


@scenario("repairs")
def a_copy_that_follows_a_replay_of_lost_messages_is_skipped(rig: Rig) -> None:
    broker = rig.broker
    derived_from = f"{cause_text('shop', 'a' * 32, 0)}:1"
    message = broker_pb2.Message(topic=broker.incoming, key="k", body=b'{"label": "paid"}', derived_from=derived_from)
    request = broker_pb2.SendRequest(messages=[message])
    broker.stub.Send(request, timeout=DEADLINE_S)
    rig.start()
    rig.drain()
    for table in ("effect", "tallymq_inbox"):
        rig.database.run(f"DELETE FROM {table}")
    for _ in range(2):
        broker.admin.reset_group(broker.group, broker.incoming, to="earliest", reapply=True)
        rig.drain()
    broker.stub.Send(request, timeout=DEADLINE_S)
    rig.drain()
    rig.expect_handled("paid", "paid")


@scenario("repairs")
def a_skipped_copy_that_differs_is_logged(rig: Rig) -> None:
    broker = rig.broker
    derived_from = f"{cause_text('shop', 'a' * 32, 0)}:1"
    for label in ("first", "first", "other"):
        body = f'{{"label": "{label}"}}'.encode()
        message = broker_pb2.Message(topic=broker.incoming, key="k", body=body, derived_from=derived_from)
        broker.stub.Send(broker_pb2.SendRequest(messages=[message]), timeout=DEADLINE_S)
    rig.start()
    rig.drain()
    rig.expect_handled("first")
    first, _, other = broker.stored(broker.incoming)
    hashes = rig.database.run(f"SELECT queue_offset FROM tallymq_inbox WHERE message_id = '{first.outbox_id}'")
    expect("the hash in the row of the derived id", hashes, [int(first.derived_hash)])
    rig.wait_for("a warning with the skipped message's id", lambda: other.id.encode() in rig.program.log.read_bytes())


@scenario("small-pools", feature="pool")
def handlers_leave_a_connection_of_a_small_pool_free(rig: Rig) -> None:
    def read_and_forward(handler: Transaction) -> None:
        expect("the error of a read through the pool", handler.run("pool_sql", sql="SELECT 1"), None)
        rig.forward(handler)

    rig.broker.allow_attempts(1)
    rig.broker.send(*"abcdefgh")
    rig.start(workers=8, pool_size=3)
    first = rig.program.handler()
    first.sql(rig.database.dialect.pause)  # The other workers take what they can meanwhile.
    read_and_forward(first)
    rig.drain(read_and_forward)
    rig.expect_handled(*"abcdefgh")
    rig.expect_agreement()


@scenario("small-pools")
def a_pool_of_one_connection_is_enough(rig: Rig) -> None:
    rig.broker.allow_attempts(1)
    rig.start(pool_size=1)
    rig.transfer("sent")
    rig.broker.send(*"abc")
    rig.drain(rig.forward)
    rig.expect_handled("sent", *"abc")
    rig.expect_agreement()


@scenario("shutdown")
def a_shutdown_finishes_running_handlers_and_gives_back_the_rest(rig: Rig) -> None:
    rig.broker.send(*"abcd")
    rig.start(workers=1)
    running = rig.program.handler()
    rig.program.send("stop")
    running.sql(rig.database.dialect.pause)
    rig.forward(running)
    rig.wait_stopped()
    rig.expect_agreement()
    handled = rig.database.effects()
    assert running.label in handled, "the running handler could not commit"
    unhandled = set("abcd") - set(handled)
    leased = filter(None, [rig.broker.lease() for _ in unhandled])
    attempts = {label_of(message): message.attempt for message in leased}
    expect("the attempts of the next consumer's messages", attempts, dict.fromkeys(unhandled, 1))
