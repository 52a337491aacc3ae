"""The scenarios for a second service that has production's settings, but another database."""

from dataclasses import replace

from tests.conformance.database import Database
from tests.conformance.production.steps import logged_texts, wait_problem, wait_ready
from tests.conformance.rig import Rig, expect, scenario


@scenario("staging-a-group-on-a-second-database")
def a_consumer_on_a_second_database_waits_while_the_first_has_consumers(rig: Rig) -> None:
    first = rig.database
    with Database(first.dialect, first.server, f"{first.name}_staging") as second, rig.program.another() as program:
        staging = replace(rig, program=program, database=second)
        rig.start()
        rig.deliver("before").apply()
        rig.drain()
        rig.stop()

        # After a move, the new database need not wait for consumers that have stopped.
        staging.start(group=rig.broker.group)
        staging.deliver("moved").apply()
        staging.drain()

        # The first database is still remembered, so its return shows the other to be a copy.
        rig.start()
        wait_problem(staging, "another database")
        errors = " ".join(logged_texts(staging, level="error"))
        assert second.name in errors, f"no error names the databases: {errors!r}"
        labels = [f"order-{number}" for number in range(8)]
        rig.broker.send(*labels)
        rig.drain()
        rig.expect_handled("before", *labels)
        expect("the rows of the copy", second.effects(), ["moved"])
        wait_ready(rig)

        # A copy that starts beside production.
        staging.stop()
        staging.start(group=rig.broker.group)
        wait_problem(staging, "another database")
        rig.deliver("last").apply()
        rig.drain()
        staging.stop()


@scenario("staging-a-group-on-a-second-database", is_slow=True)
def a_known_copy_that_starts_while_the_broker_and_production_are_down_handles_nothing(rig: Rig) -> None:
    first = rig.database
    with Database(first.dialect, first.server, f"{first.name}_staging") as second, rig.program.another() as program:
        staging = replace(rig, program=program, database=second)
        rig.start()
        rig.deliver("before").apply()
        staging.start(group=rig.broker.group)
        wait_problem(staging, "another database")
        # The broker knows a copy once both sides have called again. A waiting consumer's call lasts two seconds.
        for _ in range(3):
            rig.broker_link.look_for(second.name)
            staging.wait_for("the copy's next claim", rig.broker_link.has_found)
        rig.drain()
        staging.stop()
        rig.stop()

        rig.broker.send("backlog")
        rig.broker_link.refuse()
        staging.start(group=rig.broker.group, fail_fast=False)
        wait_problem(staging, "broker")
        rig.broker_link.heal()
        wait_problem(staging, "another database")
        expect("a call of the copy's handler", staging.program.take_handler(), None)
        rig.start()
        rig.drain()
        rig.expect_handled("before", "backlog")
        staging.stop()
