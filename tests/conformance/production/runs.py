"""The scenarios for the middle of a run: several messages of one key that a consumer has leased at once."""

import itertools
import time

from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario
from tests.support.waiting import wait_for

KEY = "merchant"
EARLIER = 4
LATER = 3
SHORT_LEASE_MS = 5_000
FIRST_RUN_S = 240
"""While the machine is overloaded, no handler is fast enough for a run."""


class Run:
    """A run whose handler is held at the message `middle`, while the consumer has also leased a later one."""

    def __init__(self, rig: Rig, *, has_database: bool = True, **settings: object) -> None:
        """Start the service, and send it messages until it leases a run."""
        self.labels: list[str] = []
        self.calls: list[Transaction] = []
        self._rig = rig
        self._has_database = has_database
        # A consumer leases runs only once it has seen that its handler is fast, and the proxy would slow it down.
        rig.bypasses_database_link = True
        rig.start(has_database=has_database, **settings)
        self.middle = wait_for("the consumer to lease a run", self._try_to_hold, FIRST_RUN_S)
        self.later = self.labels[-LATER:]

    def _try_to_hold(self) -> Transaction | None:
        rig = self._rig
        labels = [f"event-{len(self.labels) + number}" for number in range(EARLIER + 1 + LATER)]
        self.labels += labels
        rig.broker.send_together(labels, KEY)
        for label in labels:
            handler = rig.program.handler()
            expect("the key's next message", handler.label, label)
            if label == labels[EARLIER] and rig.broker.undelivered() < LATER:
                return handler
            self.apply(handler)
        return None

    def apply(self, handler: Transaction) -> None:
        """Let a handler succeed, without the time that waiting for its steps would add."""
        self.calls.append(handler)
        if self._has_database:
            handler.send("sql", sql=f"INSERT INTO effect (label) VALUES ('{handler.label}')")
        handler.send("return")

    def expect_middle_again(self, attempt: int) -> Transaction:
        handler = self._rig.program.handler()
        expect("the key's next message", handler.label, self.middle.label)
        expect("its attempt", handler.attempt, attempt)
        return handler

    def finish(self, *, is_middle_dead: bool = False) -> None:
        """Handle the rest. Each message must take effect once and in order, and the later ones in attempt 1."""
        rig = self._rig
        rig.drain(self.apply)
        dead = [self.middle.label] if is_middle_dead else []
        expect("the dead letters", list(rig.broker.dead_letters()), dead)
        effects = rig.database.effects() if self._has_database else [call.label for call in self.calls]
        expect("the effects", effects, [label for label in self.labels if label not in dead])
        expect("the later messages' attempts", {call.attempt for call in self.calls if call.label in self.later}, {1})


@scenario("hot-keys")
def fencing_tokens_grow_within_a_run_and_other_keys_pass_it(rig: Rig) -> None:
    run = Run(rig, workers=2)
    for number in range(3):
        rig.deliver(f"customer-{number}").send("return")
    rig.wait_for("the acknowledgements before the held message", lambda: rig.broker.lag() == 1 + LATER)
    run.apply(run.middle)
    run.finish()
    tokens = [int(call.event["fencing_token"]) for call in run.calls if "fencing_token" in call.event]
    assert all(first < second for first, second in itertools.pairwise(tokens)), f"the tokens are {tokens}"


@scenario("hot-keys")
def a_failure_in_a_run_uses_only_its_own_attempt(rig: Rig) -> None:
    run = Run(rig)
    run.middle.write()
    run.middle.send("throw")
    run.apply(run.expect_middle_again(attempt=2))
    run.finish()


@scenario("hot-keys")
def a_failed_last_attempt_in_a_run_makes_one_dead_letter(rig: Rig) -> None:
    rig.broker.allow_attempts(1)
    run = Run(rig)
    run.middle.send("throw")
    run.finish(is_middle_dead=True)


@scenario("hot-keys")
def runs_shrink_while_every_message_fails(rig: Rig) -> None:
    rig.broker.allow_attempts(1)
    run = Run(rig)
    run.apply(run.middle)
    run.finish()
    labels = [f"bad-{number}" for number in range(24)]
    rig.broker.send_together(labels, KEY)
    leased = []
    for label in labels:
        handler = rig.program.handler(label=label)
        leased.append(rig.broker.leased(rig.broker.incoming))
        handler.send("throw")
    assert sum(count <= 2 for count in leased) > 6, f"the runs had {leased} messages"


@scenario("hot-keys")
def a_run_that_outlasts_its_first_lease_obeys_the_groups_pause(rig: Rig) -> None:
    broker = rig.broker
    run = Run(rig, lease_ms=SHORT_LEASE_MS)
    broker.admin.update_group(broker.group, paused=True)
    time.sleep(SHORT_LEASE_MS / 1_000)  # The consumer renews the lease, so no event marks its first end.
    run.apply(run.middle)
    rig.wait_for("the rest of the run to come back", lambda: not broker.leased(broker.incoming))
    broker.admin.update_group(broker.group, paused=False)
    run.finish()


@scenario("hot-keys")
def a_rejection_in_a_run_makes_one_dead_letter(rig: Rig) -> None:
    run = Run(rig)
    run.middle.write()
    run.middle.send("reject")
    run.finish(is_middle_dead=True)


@scenario("hot-keys")
def a_postponed_message_holds_up_the_rest_of_its_run(rig: Rig) -> None:
    run = Run(rig)
    run.middle.send("postpone", delay_ms=100)
    run.apply(run.expect_middle_again(attempt=1))
    run.finish()


@scenario("hot-keys")
def a_kill_in_a_run_repeats_no_effect(rig: Rig) -> None:
    run = Run(rig, lease_ms=SHORT_LEASE_MS)
    run.middle.write()
    rig.program.kill()
    rig.start()
    run.finish()


@scenario("hot-keys")
def a_consumer_that_was_paused_in_a_run_keeps_the_order(rig: Rig) -> None:
    """It wakes with the remains of the old lease, and gets the same messages under a new one."""
    run = Run(rig, lease_ms=SHORT_LEASE_MS)
    with rig.program.paused():
        # A stream with credit is leased the key's first message again at once.
        rig.wait_for("the run's lease to end", lambda: rig.broker.undelivered() >= LATER)
    run.apply(run.middle)
    run.finish()


@scenario("hot-keys")
def a_shutdown_in_a_run_gives_the_rest_back(rig: Rig) -> None:
    run = Run(rig)
    rig.program.send("stop")
    run.apply(run.middle)
    rig.handle_until("the service to stop", lambda: rig.program.take(event="stopped"), run.apply)
    rig.start()
    run.finish()


@scenario("hot-keys-without-an-inbox-or-in-batches")
def a_handler_without_an_inbox_gets_no_runs_by_default(rig: Rig) -> None:
    labels = [f"event-{number}" for number in range(20)]
    rig.broker.send_together(labels, KEY)
    rig.start(has_database=False)
    for label in labels:
        handler = rig.program.handler(label=label)
        expect("the number of leased messages", rig.broker.leased(rig.broker.incoming), 1)
        handler.send("return")


@scenario("hot-keys-without-an-inbox-or-in-batches")
def a_handler_without_an_inbox_may_ask_for_runs(rig: Rig) -> None:
    run = Run(rig, has_database=False, key_runs=True)
    run.middle.send("throw")
    run.apply(run.expect_middle_again(attempt=2))
    run.finish()
