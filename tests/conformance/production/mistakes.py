"""The scenarios for mistakes that would lose or double an effect, if the library did not stop them."""

from tests.conformance.production.steps import expect_committed
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario

ILLEGAL_TOPIC = "no topic has this name!"


def publish_plainly(rig: Rig, transaction: Transaction, label: str, *, immediate: bool = False) -> str | None:
    return transaction.run("plain_publish", topic=rig.broker.outgoing, key=label, label=label, immediate=immediate)


@scenario("publishing-at-once-inside-a-transaction")
def only_an_immediate_publish_survives_a_rollback(rig: Rig) -> None:
    """A library may refuse the unmarked call, or let it join the transaction."""
    rig.broker.allow_attempts(1)
    rig.start()
    senders = [] if "own_transactions" in rig.program.lacks else ["sender"]
    for transaction in (*map(rig.program.begin, senders), rig.deliver("handler")):
        expect("the error of an INSERT", transaction.write(), None)
        expect("the error of a marked call", publish_plainly(rig, transaction, transaction.label, immediate=True), None)
        if refusal := publish_plainly(rig, transaction, "unmarked"):
            assert "immediate" in refusal.lower(), f"the refusal does not name the cure: {refusal!r}"
        transaction.send("throw")
    # A handler that ignores the refusal must not commit without its message.
    careless = rig.deliver("careless")
    expect("the error of an INSERT", careless.write(), None)
    refused = ["careless"] if publish_plainly(rig, careless, "careless") else []
    joined = [] if refused else ["careless"]
    careless.send("return")
    rig.drain()
    expect_committed(rig.program.call("send", topic=rig.broker.outgoing, key="outside", label="outside"))
    expect("the messages", sorted(rig.published()), [*joined, "handler", "outside", *senders])
    rig.expect_handled(*joined, dead=(*refused, "handler"))


@scenario("catching-the-error-of-a-publish")
def nothing_commits_after_a_failed_publish(rig: Rig) -> None:
    def ignore_failure(transaction: Transaction) -> None:
        transaction.write()
        transaction.publish(ILLEGAL_TOPIC)
        # A later success, as in a loop, must not excuse the failure.
        transaction.publish(rig.broker.outgoing)
        transaction.send("return")

    rig.broker.allow_attempts(1)
    rig.start()
    sender = rig.program.begin("sender")
    ignore_failure(sender)
    expect("the sender's outcome", sender.outcome(), "failed")
    ignore_failure(rig.deliver("handler"))
    rig.drain()
    expect_committed(rig.transfer("next"))
    rig.expect_handled("next", dead=("handler",))
    rig.expect_agreement()


@scenario("returning-a-verdict-or-unfinished-work-from-a-handler")
def a_returned_rejection_commits_nothing(rig: Rig) -> None:
    rig.start()
    handler = rig.deliver("rejected")
    expect("the error of an INSERT", handler.write(), None)
    expect("the error of a publish", handler.publish(rig.broker.outgoing), None)
    handler.send("return_reject")
    rig.drain()
    rig.expect_handled(dead=("rejected",))
    rig.expect_agreement()
