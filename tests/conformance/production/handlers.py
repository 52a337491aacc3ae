"""The scenarios for handlers that hang, are slow, change their schema, need a resource, or have no database."""

from tests.conformance.database import POSTGRESQL
from tests.conformance.production.steps import expect_committed, wait_ready
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario

TIME_LIMIT_MS = 3_000
RESOURCE_MS = 700
BACKLOG = 40
OVERTAKING_MAX = 10
"""How many handlers of a slow topic may end before another topic's turn. A single queue needs three times as many."""


@scenario("handler-timeout")
def a_hung_handler_fails_its_attempt_and_cannot_commit(rig: Rig) -> None:
    """Every worker hangs with its locks, and wakes only after the next attempt has committed."""
    rig.start(workers=2, handler_timeout_ms=TIME_LIMIT_MS)
    hung = []
    for label in ("first", "second"):
        handler = rig.deliver(label)
        handler.write()
        handler.publish(rig.broker.outgoing)
        hung.append(handler)
    rig.broker.send("later")

    def forward(handler: Transaction) -> None:
        assert handler.label == "later" or handler.attempt > 1, "the time limit has used no attempt"
        rig.forward(handler)

    rig.drain(forward)
    for handler in hung:
        handler.send("sql", sql="INSERT INTO effect (label) VALUES ('too late')")
        handler.send("publish", topic=rig.broker.outgoing, key="too late", label="too late")
        handler.send("return")
    rig.broker.send("last")
    rig.drain(rig.forward)
    wait_ready(rig)
    rig.expect_agreement()
    rig.stop()
    rig.expect_handled("first", "second", "later", "last")


@scenario("sharing-a-connection-pool-among-topics")
def a_stuck_topic_leaves_the_workers_of_another_free(rig: Rig) -> None:
    rig.start(workers=2, other_topic=rig.broker.outgoing)
    rig.broker.send(*(f"mail-{number}" for number in range(6)))
    stuck = [rig.program.handler() for _ in range(2)]
    rig.broker.send("payment", topic=rig.broker.outgoing)
    rig.program.handler(label="payment").apply()
    rig.wait_for("the payment", lambda: rig.database.effects() == ["payment"])
    expect("the warnings of a pool that is large enough", warnings_of_the_pool(rig), [])
    for handler in stuck:
        handler.apply()
    rig.drain()


@scenario("sharing-a-connection-pool-among-topics")
def topics_take_turns_at_a_small_pool(rig: Rig) -> None:
    broker = rig.broker
    mails = [f"mail-{number}" for number in range(BACKLOG)]
    broker.send(*mails)
    rig.start(workers=32, pool_size=4, other_topic=broker.outgoing)
    rig.wait_for("a warning that the pool is too small", lambda: warnings_of_the_pool(rig))
    rig.wait_for("the first mail", lambda: rig.program.peek(event="handling"))
    broker.send("payment", topic=broker.outgoing)
    rig.wait_for("the payment's lease", lambda: broker.leased(broker.outgoing))

    rig.drain()
    rig.drain(topic=broker.outgoing)
    rig.expect_handled("payment", *mails)
    overtaking = rig.database.effects().index("payment")
    assert overtaking <= OVERTAKING_MAX, f"the payment has waited for {overtaking} mails"


def warnings_of_the_pool(rig: Rig) -> list[str]:
    return [line["text"] for line in rig.program.peek_all(event="log", level="warning") if "pool" in line["text"]]


@scenario("multi-tenancy-a-schema-for-each-tenant")
def a_handler_switches_to_a_schema_without_the_clients_tables(rig: Rig) -> None:
    database = rig.database
    tenant = f"{database.name}_tenant"
    database.run(f"CREATE SCHEMA {tenant}")
    database.run(f"CREATE TABLE {tenant}.effect (label VARCHAR(100))")
    rig.start()

    def apply_as_tenant(handler: Transaction) -> None:
        expect("the attempt", handler.attempt, 1)
        switch = f"SET LOCAL search_path = {tenant}" if database.dialect is POSTGRESQL else f"USE {tenant}"
        expect("the error of the switch", handler.sql(switch), None)
        handler.apply()

    # Only one message: to reset the connection afterwards is the job of the application or its pool.
    rig.broker.send("credit")
    rig.drain(apply_as_tenant)
    rig.expect_handled()
    expect("the tenant's rows", database.run(f"SELECT label FROM {tenant}.effect"), ["credit"])


@scenario("startup-order-and-application-lifecycle")
def handlers_run_only_while_the_applications_resource_is_open(rig: Rig) -> None:
    program = rig.program
    labels = [f"credit-{number}" for number in range(12)]
    rig.broker.send_together(labels)

    def start() -> None:
        program.forget(event="resource")
        rig.start(workers=2, resource_ms=RESOURCE_MS)
        program.wait_for("a call of the handler", lambda: program.peek(event="handling"))
        first = next(event for event in program.peek_all() if event["event"] in {"resource", "handling"})
        expect("the first event", first, {"event": "resource", "open": True})

    def forward(handler: Transaction) -> None:
        expect("the error of an INSERT", handler.write(), None)
        expect("the error of a publish", handler.publish(rig.broker.outgoing), None)
        assert not program.peek(event="resource", open=False), "the resource was closed under a running handler"
        handler.send("return")

    start()
    running = program.handler()
    program.send("stop")
    # The application gets time to close its resource too early.
    expect("the error of a slow statement", running.sql(rig.database.dialect.pause), None)
    forward(running)
    rig.wait_stopped(forward)
    program.expect(event="resource", open=False)

    start()
    rig.drain(forward)
    rig.expect_handled(*labels)
    rig.expect_agreement()


@scenario("publishing-and-consuming-without-a-database")
def a_service_without_a_database_sends_and_receives_at_least_once(rig: Rig) -> None:
    rig.start(has_database=False, lease_ms=5_000)
    wait_ready(rig)
    expect_committed(rig.program.call("send", topic=rig.broker.outgoing, key="sent", label="sent"))
    expect("the messages", rig.published(), ["sent"])

    rig.broker.send("first", "second", "third", key="customer")
    rig.program.handler(label="first")
    rig.program.kill()
    rig.start(has_database=False)
    for label, ending in (("first", "throw"), ("first", "return"), ("second", "reject"), ("third", "return")):
        handler = rig.program.handler()
        expect("the key's next message", handler.label, label)
        handler.send(ending)
    rig.wait_for("the acknowledgements", lambda: rig.broker.is_drained(rig.broker.incoming))
    rig.expect_handled(dead=("second",))


@scenario("multi-tenancy-a-schema-for-each-tenant", database="postgresql")
def a_handler_may_take_a_role_without_rights_on_the_librarys_tables(rig: Rig) -> None:
    """That is the usual way to use row-level security."""
    role = f"{rig.database.name}_tenant"
    rig.database.run(f"CREATE ROLE {role}")
    rig.database.run(f"GRANT ALL ON effect, effect_place_seq TO {role}")

    def apply_as_tenant(handler: Transaction) -> None:
        expect(f"the attempt of {handler.label}", handler.attempt, 1)
        expect("the error of SET LOCAL ROLE", handler.sql(f"SET LOCAL ROLE {role}"), None)
        handler.apply()

    rig.start()
    rig.broker.send("first", "second", "third", key="tenant")
    rig.drain(apply_as_tenant)
    expect("the rows", rig.database.effects(), ["first", "second", "third"])
