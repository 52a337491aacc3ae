"""The scenarios for a saga's participants."""

from tallymq import SagaResult, Step
from tallymq.sagas.barrier import watermark_id
from tests.conformance.production.starter import Starter, create_step, starter_of, topics_of
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario


def next_command(rig: Rig, phase: str, effect: str) -> Transaction:
    """Wait for the participant's next call, and let it write and publish `effect`."""
    handler = rig.program.handler()
    expect("the phase", handler.event["saga"]["phase"], phase)
    expect("the saga's id", handler.event["saga"]["id"], handler.label)
    handler.label = effect
    expect("the error of an INSERT", handler.write(), None)
    expect("the error of a publish", handler.publish(rig.broker.outgoing), None)
    return handler


def end_of(rig: Rig, starter: Starter, label: str) -> SagaResult:
    return rig.program.wait_for(f"the end of the saga {label}", lambda: starter.ended.get(label))


def refuse_call(handler: Transaction) -> None:
    raise AssertionError(f"a command has reached the handler: {handler.event}")


@scenario("saga-participants")
def a_participant_acts_confirms_declines_and_compensates(rig: Rig) -> None:
    stock = create_step(rig.broker, "stock")
    payment = Step(rig.broker.incoming, group=rig.broker.group)
    rig.start(topic="", saga_topics=topics_of(stock, payment), workers=1)
    with starter_of(rig.broker_link.proxy.address, stock, payment) as starter:
        starter.start("paid")
        next_command(rig, "action", "reserved").send("return", result={"shelf": "李雷"})
        paying = next_command(rig, "action", "charged")
        expect("the earlier results", paying.event["saga"]["results"], [{"shelf": "李雷"}])
        paying.send("return")
        next_command(rig, "confirmation", "confirmed").send("return")
        expect("the results", end_of(rig, starter, "paid").results, [{"shelf": "李雷"}, None])

        starter.start("unpaid")
        next_command(rig, "action", "reserved again").send("return")
        next_command(rig, "action", "declined").send("decline", reason="account closed")
        next_command(rig, "compensation", "released").send("return")
        expect("the reason", end_of(rig, starter, "unpaid").reason, "account closed")
    rig.drain(refuse_call)
    rig.expect_handled("reserved", "charged", "confirmed", "reserved again", "released")
    traced = rig.broker.admin.trace_message("unpaid", topic=starter.reply_topic).messages
    expect("the replies that a trace finds", [each.state for each in traced].count("visible"), 3)
    rig.expect_agreement()


@scenario("saga-participants")
def an_action_that_becomes_a_dead_letter_fails_its_saga_for_good(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(2)
    rig.start(topic="", saga_topics=[broker.incoming])
    with starter_of(rig.broker_link.proxy.address, Step(broker.incoming, group=broker.group)) as starter:
        for label, endings in {"rejected": ["reject"], "failing": ["throw", "postpone", "throw"]}.items():
            starter.start(label)
            for ending in endings:
                next_command(rig, "action", label).send(ending, delay_ms=1)
            expect("the failed step", end_of(rig, starter, label).failed_step, broker.incoming)
    rig.drain(refuse_call)
    rig.expect_handled(dead=("rejected", "failing"))
    broker.admin.redrive_dead_letters(broker.group, broker.incoming)
    rig.drain(refuse_call)
    rig.expect_handled()
    rig.expect_agreement()


@scenario("saga-participants")
def neither_runs_if_a_compensation_overtakes_its_action(rig: Rig) -> None:
    step = create_step(rig.broker, "stock", timeout="1s")
    rig.start(topic="", saga_topics=[step.compensate])
    with starter_of(rig.broker_link.proxy.address, step) as starter:
        starter.start("late")
        rig.handle_until("the end of the saga", lambda: starter.ended, refuse_call)
        expect("the reason", starter.ended["late"].reason, "timed out")
    rig.stop()
    rig.start(topic="", saga_topics=[step.topic])
    rig.drain(refuse_call, topic=step.topic)
    expect("the dead letters", list(rig.broker.admin.list_dead_letters(rig.broker.group, step.topic)), [])


@scenario("saga-participants")
def a_compensation_whose_barrier_is_lost_gets_its_saga_stuck(rig: Rig) -> None:
    broker = rig.broker
    first = Step(broker.incoming, group=broker.group)
    payment = create_step(broker, "payment")
    rig.start(topic="", saga_topics=topics_of(first, payment), workers=1)
    with starter_of(rig.broker_link.proxy.address, first, payment, first) as starter:
        starter.start("order")
        next_command(rig, "action", "checked").send("return")
        next_command(rig, "action", "charged").send("return")
        last = rig.program.handler()
        step = starter.progress("order").step_ids[1]
        rig.database.run(f"DELETE FROM tallymq_barrier WHERE step_id = '{step}'")
        last.send("decline", reason="sold out")
        rig.handle_until("a stuck saga", lambda: starter.progress("order").state in {"stuck", "failed"}, refuse_call)
        reason = starter.progress("order").stuck_reason
        for name in ("barrier missing", "tallymq_barrier", step, broker.group):
            assert name in reason, f"the saga's reason for being stuck does not have {name!r}: {reason!r}"

        def insert_and_redrive(step_id: str, state: str) -> None:
            rig.drain(refuse_call, topic=payment.compensate)
            rig.database.run(f"INSERT INTO tallymq_barrier (step_id, state) VALUES ('{step_id}', '{state}')")
            broker.admin.redrive_dead_letters(broker.group, payment.compensate)

        insert_and_redrive(watermark_id(broker.group), "f" * 12)
        rig.handle_until(
            "pruning as the reason", lambda: "barrier pruned" in starter.progress("order").stuck_reason, refuse_call
        )

        insert_and_redrive(step, "done")
        next_command(rig, "compensation", "refunded").send("return")
        expect("the reason", end_of(rig, starter, "order").reason, "sold out")
    rig.expect_handled("checked", "charged", "refunded")


@scenario("saga-participants")
def a_handler_of_another_group_does_not_run_a_command(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    rig.start(topic="", saga_topics=[broker.incoming])
    with starter_of(rig.broker_link.proxy.address, Step(broker.incoming, group="misspelt")) as starter:
        starter.start("order")
        rig.handle_until("a dead letter", broker.dead_letters, refuse_call)
    assert "misspelt" in broker.dead_letters()["order"], "the error does not name the command's group"
    rig.expect_handled(dead=("order",))


def expect_refusal_or_answer(rig: Rig, starter: Starter, participants: list[str], *earlier: str) -> None:
    """Let a command reach the ordinary handler of the incoming topic, and check that it takes effect once.

    In Python every handler with an inbox is a participant, so there it answers.
    """
    broker = rig.broker
    rig.wait_for("the command", lambda: broker.stored(broker.incoming))
    calls = []

    def apply(handler: Transaction) -> None:
        calls.append(handler.label)
        handler.apply()

    rig.drain(apply)
    if letters := broker.dead_letters():
        expect("the calls of a handler that is no participant", calls, [])
        assert "participant" in letters["order"].lower(), f"the error does not name the option: {letters}"
        expect("the rows", rig.database.effects(), list(earlier))
        rig.stop()
        rig.start(topic="", saga_topics=[*participants, broker.incoming])
        broker.admin.redrive_dead_letters(broker.group, broker.incoming)
        rig.drain()
    end_of(rig, starter, "order")
    expect("the rows", rig.database.effects(), [*earlier, "order"])


@scenario("saga-participants")
def an_action_whose_handler_lacks_the_option_does_not_run(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    rig.start(workers=1)
    with starter_of(rig.broker_link.proxy.address, Step(broker.incoming, group=broker.group)) as starter:
        starter.start("order")
        expect_refusal_or_answer(rig, starter, [])


@scenario("saga-participants")
def a_compensation_whose_handler_lacks_the_option_does_not_run(rig: Rig) -> None:
    broker = rig.broker
    broker.allow_attempts(1)
    payment = Step(broker.outgoing, group=broker.group, compensate=broker.incoming)
    stock = create_step(broker, "stock")
    participants = [payment.topic, stock.topic]
    rig.start(saga_topics=participants, workers=1)
    with starter_of(rig.broker_link.proxy.address, payment, stock) as starter:
        starter.start("order")
        charging = rig.program.handler()
        charging.label = "charged"
        charging.apply()
        rig.program.handler().send("decline", reason="sold out")
        expect_refusal_or_answer(rig, starter, participants, "charged")
