"""The scenarios for a stop while the database or the broker gives no answer. The silence outlasts the stop."""

from tests.conformance.production.steps import TIMEOUT_MS
from tests.conformance.rig import Rig, scenario

SHUTDOWN_MS = 2_000
PATIENCE_S = 20
"""Far above the limit, for a busy machine, and below the drivers' and the kernel's timeouts."""


def start(rig: Rig) -> None:
    rig.start(shutdown_timeout_ms=SHUTDOWN_MS, timeout_ms=TIMEOUT_MS)
    rig.forward(rig.deliver("before"))
    rig.drain(rig.forward)


def stop_in_time(rig: Rig) -> None:
    program = rig.program
    program.send("stop")
    program.wait_for("the service to stop", lambda: program.take(event="stopped"), timeout_s=PATIENCE_S)
    rig.is_serving = False
    # Its abandoned calls must not reach the next scenario.
    program.kill()


@scenario("graceful-shutdown")
def a_stop_ends_while_new_connections_to_the_database_hang(rig: Rig) -> None:
    link = rig.database_link
    start(rig)
    link.refuse()
    link.proxy.cut()
    rig.broker.send_together([f"waiting-{number}" for number in range(8)])
    rig.wait_for("refused connections", lambda: link.refusals >= 2)
    link.go_silent()
    accepted = link.proxy.accepted
    # A client of MySQL sends nothing until the server has greeted it.
    rig.wait_for("a connection that hangs", lambda: link.silenced_count or link.proxy.accepted > accepted)
    stop_in_time(rig)


@scenario("graceful-shutdown")
def a_stop_ends_while_statements_hang(rig: Rig) -> None:
    link = rig.database_link
    start(rig)
    writing = rig.deliver("writing")
    committing = rig.deliver("committing")
    committing.write()
    link.go_silent()
    writing.send("sql", sql="SELECT 1")
    committing.send("return")
    rig.broker.send("claiming")
    rig.wait_for("statements that hang", lambda: link.silenced_count >= 2)
    stop_in_time(rig)


@scenario("graceful-shutdown")
def a_stop_ends_while_the_broker_is_silent(rig: Rig) -> None:
    start(rig)
    finishing = rig.deliver("finishing")
    publishing = rig.deliver("publishing")
    rig.broker_link.go_silent()
    finishing.apply()
    publishing.send("publish", topic=rig.broker.outgoing, key="publishing", label="publishing")
    publishing.send("return")
    rig.wait_for("a commit that cannot be acknowledged", lambda: "finishing" in rig.database.effects())
    stop_in_time(rig)
    rig.broker_link.proxy.cut()
