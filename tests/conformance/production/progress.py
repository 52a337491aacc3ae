"""The scenarios for progress under load that never ends. They count calls of the handler, and not seconds."""

import time
from collections.abc import Callable

from tests.conformance.broker import NEVER_MS
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, scenario

WORK_S = 0.01
"""A handler's work. A consumer prefetches for a fixed time, so this limits what it holds, also on a fast machine."""
OVERTAKING_MAX = 600
"""How many other calls may come before a message that is due."""
HELD_MAX = 150
"""A little above what the libraries prefetch at this speed."""
REPORTS = 48


def handle_until_served(rig: Rig, awaited: list[str], handle_other: Callable[[Transaction], None]) -> None:
    """Finish the awaited messages, while `handle_other` gets the other calls and keeps the load going."""
    waiting = set(awaited)
    for _ in range(OVERTAKING_MAX):
        handler = rig.program.handler()
        time.sleep(WORK_S)
        if handler.label in waiting:
            waiting.remove(handler.label)
            handler.send("return")
        else:
            handle_other(handler)
        if not waiting:
            return
    raise AssertionError(f"{sorted(waiting)} still wait after {OVERTAKING_MAX} calls of the handler")


def stop_under_load(rig: Rig) -> None:
    rig.program.send("stop")
    rig.wait_stopped(lambda handler: handler.send("return"))


@scenario("fairness-and-starvation")
def quiet_keys_are_served_while_busy_keys_have_a_backlog(rig: Rig) -> None:
    """Each key's messages are in a row. Interleaved ones would rightly come in their order, if the consumer is slow."""
    quiet = [f"customer-{number}" for number in range(4)]
    rig.broker.send_together([f"merchant-{number}" for number in range(8) for _ in range(120)] + quiet)
    rig.bypasses_database_link = True
    rig.start(workers=1)
    handle_until_served(rig, quiet, lambda handler: handler.send("return"))
    stop_under_load(rig)


@scenario("fairness-and-starvation")
def new_messages_are_served_while_others_keep_coming_back(rig: Rig) -> None:
    """A round of the repeated messages takes longer than their delays, so some of them are always due."""
    broker = rig.broker
    broker.allow_attempts(OVERTAKING_MAX)
    paid = [f"paid-{number}" for number in range(4)]
    broker.send_together([f"{kind}-{number}" for number in range(24) for kind in ("pending", "failing")] + paid)
    rig.start(has_database=False, workers=1)

    def repeat(handler: Transaction) -> None:
        handler.send("postpone" if handler.label.startswith("pending") else "throw", delay_ms=1)

    handle_until_served(rig, paid, repeat)
    stop_under_load(rig)


@scenario("fairness-and-starvation")
def repeated_messages_are_served_while_new_ones_have_a_backlog(rig: Rig) -> None:
    broker = rig.broker
    rig.start(has_database=False, workers=2)
    pending = rig.deliver("pending")
    failing = rig.deliver("failing")
    broker.send_together([f"new-{number}" for number in range(OVERTAKING_MAX + 100)])
    pending.send("postpone", delay_ms=100)
    failing.send("throw")
    handle_until_served(rig, ["pending", "failing"], lambda handler: handler.send("return"))
    stop_under_load(rig)


@scenario("snooze-postponing-a-message-without-using-an-attempt")
def a_consumer_holds_few_messages_while_it_postpones_many(rig: Rig) -> None:
    """Each delay needs a call of its own, and the workers are faster than those calls."""
    broker = rig.broker
    broker.send_together([f"job-{number}" for number in range(3 * HELD_MAX)])
    rig.start(has_database=False, workers=16)
    rig.broker_link.slow_down(0.05)
    postponed = 0
    held = 0
    while postponed - held < REPORTS:
        handlers = [rig.program.handler(), *iter(rig.program.take_handler, None)]
        time.sleep(10 * WORK_S)
        for handler in handlers:
            postponed += 1
            handler.send("postpone", delay_ms=NEVER_MS + 5_000 * postponed)
        held = broker.leased(broker.incoming)
        assert held <= HELD_MAX, f"the consumer holds {held} messages"
    rig.broker_link.heal()
    stop_under_load(rig)
