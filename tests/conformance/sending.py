"""The scenarios for senders and their checks. Those that wait longest come first."""

from tests.conformance.database import Database
from tests.conformance.faults import AFTER_COMMIT
from tests.conformance.program import Transaction
from tests.conformance.rig import CHECK_AFTER_MS, STEPS_MAX, Rig, expect, scenario

BAD_STATEMENT = "INSERT INTO effect (label) VALUES (NULL)"


@scenario("silent-connections")
def a_silent_connection_is_replaced(rig: Rig) -> None:
    rig.start(check_after_ms=CHECK_AFTER_MS, lease_ms=3_000, heartbeat_ms=2_000)
    rig.broker.send("before")
    rig.drain(rig.forward)
    sender, point = rig.commit_unawares(rig.program.begin, "in-doubt")
    rig.broker_link.proxy.forget()
    point.release(replacement=b"")
    rig.broker.send("after")
    rig.drain(rig.forward)
    rig.expect_agreement(sender)
    rig.expect_handled("before", sender.label, "after")


@scenario("checks")
def a_check_on_a_copy_rolls_nothing_back(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    rig.commit_unawares(rig.program.begin, "committed")
    rig.program.kill()
    with Database(rig.database.dialect, rig.database.server, f"{rig.database.name}_copy") as copy:
        rig.start(copy, topic="")
        checks = count_checks(rig)
        rig.wait_for("two checks on the copy", lambda: is_checked_twice_since(rig, checks))
        rig.stop()
    rig.start(topic="")
    rig.expect_agreement()


@scenario("markers")
def a_sender_dies_at_each_step(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS, pool_size=STEPS_MAX)
    list(rig.at_each_step(rig.program.begin))
    _, point = rig.commit_unawares(rig.program.begin, "decision-lost")
    rig.broker_link.refuse()
    point.release()
    rig.wait_for("the decision", lambda: rig.broker_link.refusals or not rig.broker.transactions("in_doubt"))
    rig.program.kill()
    rig.broker_link.heal()

    # The dead sender's last requests, one of them a COMMIT, reach the database only after its successor's checks.
    rig.start(topic="")
    checks = count_checks(rig)
    lock_waits = rig.database.dialect.lock_waits
    rig.wait_for("the checks", lambda: rig.database.run(lock_waits) or is_checked_twice_since(rig, checks))
    rig.database_link.heal()
    rig.database.run("CREATE INDEX by_label ON effect (label)")  # This waits for the dead sender's transactions.
    rig.expect_agreement()
    rolled_back = {each.transaction_id for each in rig.broker.transactions("rolled_back")}
    fenced = set(rig.database.run("SELECT txn_id FROM tallymq_txn WHERE state = 2"))
    expect("rollbacks without a fence row", sorted(rolled_back - fenced), [])


def count_checks(rig: Rig) -> dict[str, int]:
    """Count each transaction's checks. Start the client first: the count also grows while none is running."""
    return {each.transaction_id: each.checks for each in rig.broker.transactions("in_doubt")}


def is_checked_twice_since(rig: Rig, earlier: dict[str, int]) -> bool:
    """A second check shows that the client has had its time to answer the first."""
    return all(checks >= earlier.get(identifier, 0) + 2 for identifier, checks in count_checks(rig).items())


@scenario("markers")
def a_check_races_a_commit_at_each_step(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)

    def begin_alone(label: str) -> Transaction:
        rig.expect_agreement()
        return rig.program.begin(label)

    for sender, point in rig.at_each_step(begin_alone):
        is_fenced = any(rig.database.fence(each.transaction_id) for each in rig.broker.transactions("in_doubt"))
        point.release()
        rig.finish(sender)
        # After the commit, the client's own check may have decided the transaction and deleted the marker.
        if is_fenced and not point.is_after_commit:
            assert sender.label not in rig.database.effects(), f"{sender.label} has committed despite a fence row"
        rig.expect_agreement(sender)


@scenario("markers")
def messages_follow_their_transaction(rig: Rig) -> None:
    rig.start(topic="")
    for ending in ("throw", "return"):
        sender = rig.program.begin(ending)
        for key in "abcd":
            sender.write()
            sender.publish(rig.broker.outgoing, key)
        expect("the messages before the commit", len(rig.broker.stored(rig.broker.outgoing)), 0)
        sender.send(ending)
        rig.expect_agreement(sender)
    expect("the outcome", sender.outcome(), "committed")


@scenario("errors-of-commit")
def a_sender_loses_the_reply_to_commit(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    senders = []
    for label, reply in (("closed", b""), ("shut-down", rig.database.dialect.shutdown_reply)):
        sender, point = rig.commit_unawares(rig.program.begin, label)
        point.release(replacement=reply)
        senders.append(sender)
    rig.expect_agreement(*senders)


@scenario("transactions-that-end-early")
def a_sender_swallows_an_error(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    play(rig, rig.program.begin("before"), "write", BAD_STATEMENT, "publish", "return").outcome()
    play(rig, rig.program.begin("after"), "write", "publish", BAD_STATEMENT, "return").outcome()
    rig.expect_agreement(rig.transfer("next"))


@scenario("transactions-that-end-early")
def a_sender_rolls_back_early(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    play(rig, rig.program.begin("all"), "write", "publish", "ROLLBACK", "return").outcome()
    steps = ("SAVEPOINT part", "write", "publish", "ROLLBACK TO SAVEPOINT part", "return")
    play(rig, rig.program.begin("part"), *steps).outcome()
    rig.expect_agreement(rig.transfer("next"))


@scenario("transactions-that-end-early")
def a_sender_commits_early(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    for ending in ("return", "throw"):
        outcome = play(rig, rig.program.begin(ending), "write", "publish", "COMMIT", ending).outcome()
        messages = rig.published().count(ending)
        rows = rig.database.effects().count(ending)
        is_reported = rows > messages and outcome == "unknown"
        assert messages == rows or is_reported, f"{ending}: {rows} rows, {messages} messages, and the outcome {outcome}"


def play(rig: Rig, transaction: Transaction, *steps: str) -> Transaction:
    """Run the steps and ignore their errors. Each is `write`, `publish` or SQL, and the last is an ending."""
    for step in steps[:-1]:
        if step == "write":
            transaction.write()
        elif step == "publish":
            transaction.publish(rig.broker.outgoing)
        else:
            transaction.sql(step)
    transaction.send(steps[-1])
    return transaction


@scenario("errors-of-commit", feature="cancel")
def a_sender_is_cancelled_at_each_step(rig: Rig) -> None:
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    senders = [play(rig, rig.program.begin("idle"), "write", "publish", "cancel")]
    for sender, point in rig.at_each_step(rig.program.begin):
        cancel(rig, sender)
        point.release()
        rig.finish(sender)
        senders.append(sender)
    rig.expect_agreement(*senders)


def cancel(rig: Rig, sender: Transaction) -> None:
    """Cancel, and run an empty transaction to know that the program has read the command."""
    sender.send("cancel")
    play(rig, rig.program.begin("empty"), "throw").outcome()


@scenario("abandoned-prepares", feature="cancel")
def a_cancelled_prepare_does_not_block_its_key(rig: Rig) -> None:
    rig.start(topic="")
    rig.transfer("warm-up")
    for keys in ("a", "aa", "abcd"):  # One message, several on one shard, and several on both shards.
        rig.expect_agreement()
        sender = rig.program.begin(f"cancelled-{keys}")
        for _ in keys:
            sender.write()
        rig.broker_link.look_for(sender.label)
        rig.broker_link.hold_replies()
        for key in keys:
            sender.send("publish", topic=rig.broker.outgoing, key=key, label=sender.label)
        sender.send("return")
        rig.wait_for("the prepare", lambda: rig.broker.transactions("in_doubt"))
        cancel(rig, sender)
        rig.broker_link.heal()
        rig.expect_agreement(sender, rig.transfer(f"next-{keys}", key="a"))


@scenario("abandoned-prepares")
def a_failed_marker_does_not_block_its_key(rig: Rig) -> None:
    rig.database.run("ALTER TABLE tallymq_txn ADD CONSTRAINT no_markers CHECK (state <> 1)")
    rig.start(topic="")
    rig.expect_agreement(rig.transfer("refused"))
    expect("the rows", rig.database.effects(), [])


@scenario("the-order-of-a-key")
def concurrent_senders_of_a_key_keep_their_commit_order(rig: Rig) -> None:
    rig.start(topic="")
    rig.transfer("warm-up", key="k")
    lock = "UPDATE account SET balance = balance + 1"
    waiting = [rig.program.begin(f"sender-{number}") for number in range(5)]
    first = waiting.pop()
    first.sql(lock)
    for sender in waiting:
        sender.send("sql", sql=lock)
    # The first to commit is the last to learn of it.
    point = rig.run_to(AFTER_COMMIT, first, key="k")
    while waiting:
        sender = rig.program.wait_for("the row's lock", lambda: next(filter(Transaction.take_ready, waiting), None))
        waiting.remove(sender)
        sender.apply(rig.broker.outgoing, key="k")
        expect("the outcome", sender.outcome(), "committed")
    point.release()
    expect("the outcome", first.outcome(), "committed")
    expect("the order of the messages", rig.published(), rig.database.effects())
