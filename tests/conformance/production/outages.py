"""The scenarios for outages and elections, and for the health that reports them."""

from tests.conformance.production.secure import secured
from tests.conformance.production.steps import (
    LEASE_MS,
    TIMEOUT_MS,
    expect_committed,
    publish_at_once,
    relay,
    wait_health,
    wait_problem,
    wait_ready,
)
from tests.conformance.rig import Rig, expect, scenario

POOL_SIZE = 4


@scenario("circuit-breaker-for-broker-outages")
def an_outage_leaves_the_pool_free_for_reads(rig: Rig) -> None:
    rig.start(topic="", circuit_breaker=True, pool_size=POOL_SIZE, timeout_ms=TIMEOUT_MS)
    expect_committed(rig.transfer("before"))
    rig.expect_agreement()
    senders = [rig.program.begin(f"waiting-{number}") for number in range(POOL_SIZE)]
    rig.broker_link.refuse()
    publish_at_once(rig, senders)

    def is_only_the_probe_left() -> bool:
        return sum(not sender.is_over() for sender in senders) <= 1

    rig.wait_for("all publishes but one to give up", is_only_the_probe_left)
    later = [rig.program.begin(f"later-{number}") for number in range(2)]
    publish_at_once(rig, later)
    senders += later
    rig.wait_for("later publishes to fail", is_only_the_probe_left)
    expect_committed(rig.program.call("read"))
    expect("the rows", rig.database.effects(), ["before"])

    rig.broker_link.heal()
    rig.wait_for("the end of the probe", lambda: all(sender.is_over() for sender in senders))
    expect_committed(rig.transfer("after"))
    rig.expect_agreement(*senders)


@scenario("circuit-breaker-for-broker-outages")
def an_election_fails_no_call(rig: Rig) -> None:
    with secured(rig) as account:
        rig.start(topic="", circuit_breaker=True, **account.settings())
        expect_committed(rig.transfer("before"))
        senders = [rig.program.begin(f"during-{number}") for number in range(6)]
        leader = account.secure.leader_of(rig.broker.outgoing)
        leader.kill()
        publish_at_once(rig, senders)
        expect_committed(*senders)
        leader.start()
        leader.wait_ready()
        rig.expect_agreement()


@scenario("starting-while-the-broker-is-down")
def a_service_starts_during_an_outage_and_catches_up(rig: Rig) -> None:
    broker = rig.broker
    declared = f"{broker.group}-declared"
    broker.send("waiting")
    rig.broker_link.refuse()
    rig.start(fail_fast=False, topics=[declared], timeout_ms=TIMEOUT_MS)
    wait_problem(rig, "broker")
    expect_committed(rig.program.call("read"))

    rig.broker_link.heal()
    rig.drain(rig.forward)
    wait_ready(rig)
    rig.wait_for("the declared topic", lambda: declared in [topic.name for topic in broker.admin.list_topics()])
    expect_committed(rig.transfer("sent"))
    rig.expect_handled("waiting", "sent")
    rig.expect_agreement()


@scenario("starting-while-the-broker-is-down")
def a_service_in_relay_mode_starts_and_publishes_during_an_outage(rig: Rig) -> None:
    rig.broker_link.refuse()
    rig.start(fail_fast=False, mode="relay", topic="", topics=[rig.broker.outgoing], timeout_ms=TIMEOUT_MS)
    expect_committed(rig.transfer("sent"))
    rig.broker_link.heal()
    with relay(rig):
        rig.wait_for("the message", rig.published)
        rig.expect_agreement()


@scenario("health-checks-liveness-and-readiness-probes")
def health_names_the_cause_of_an_outage_and_stays_live(rig: Rig) -> None:
    rig.start(lease_ms=LEASE_MS, timeout_ms=5_000)
    wait_ready(rig)
    rig.database_link.refuse()
    rig.broker.send("waiting")
    wait_problem(rig, "database")
    rig.database_link.heal()
    rig.drain()
    wait_ready(rig)

    rig.broker_link.refuse()
    rig.broker_link.proxy.cut()
    wait_problem(rig, "broker")
    rig.broker_link.heal()
    wait_ready(rig)


@scenario("health-checks-liveness-and-readiness-probes")
def health_reports_the_oldest_running_handler(rig: Rig) -> None:
    broker = rig.broker
    rig.start(other_topic=broker.outgoing)
    wait_ready(rig)
    expect("the oldest handler of an idle service", rig.program.health()["oldest_handler"], None)
    older = rig.deliver("older")
    broker.send("younger", topic=broker.outgoing)
    younger = rig.program.handler(label="younger")
    expect("the oldest handler's topic", (rig.program.health()["oldest_handler"] or {}).get("topic"), broker.incoming)
    wait_health(rig, "the handler's age", lambda health: health["oldest_handler"]["running_ms"] >= 500)
    wait_ready(rig)

    older.apply()
    wait_health(rig, "the younger handler", lambda health: health["oldest_handler"]["topic"] == broker.outgoing)
    younger.apply()
    wait_health(rig, "no handler", lambda health: not health["oldest_handler"])
