"""The scenarios for a service that starts on its old database under a new name."""

from tests.conformance.production.steps import TIMEOUT_MS, wait_health, wait_ready
from tests.conformance.rig import Rig, expect, scenario


def run_under_old_name(rig: Rig) -> str:
    """Apply one message, stop, and return a new name that does not contain the old one."""
    rig.start(refuse_renamed=True)
    rig.broker.send("before")
    rig.drain()
    rig.stop()
    return f"renamed-{rig.broker.group[::-1]}"


def names_old_group(rig: Rig, texts: list[str]) -> bool:
    # The topic's name begins with the group's.
    return any(rig.broker.group in text.replace(rig.broker.incoming, "") for text in texts)


def logged_errors(rig: Rig) -> list[str]:
    return [event["text"] for event in rig.program.peek_all(event="log", level="error")]


@scenario("renamed-services")
def a_renamed_service_is_refused_until_it_names_its_old_group(rig: Rig) -> None:
    broker = rig.broker
    name = run_under_old_name(rig)
    broker.send("after")
    refusal = rig.try_start(service=name, refuse_renamed=True)
    assert names_old_group(rig, [refusal]), f"the start was not refused for the old group: {refusal!r}"
    assert name in refusal, f"the refusal does not name the new group: {refusal!r}"

    # As `tallymq apply` does before a deployment.
    broker.admin.create_group(name, topic=broker.incoming)
    refusal = rig.try_start(service=name, refuse_renamed=True)
    assert names_old_group(rig, [refusal]), f"a group that was created in advance was not refused: {refusal!r}"

    rig.start(service=name, group=broker.group, refuse_renamed=True)
    rig.drain()
    rig.expect_handled("before", "after")


@scenario("renamed-services")
def a_renamed_service_is_never_silent(rig: Rig) -> None:
    name = run_under_old_name(rig)
    rig.broker.admin.create_group(name, topic=rig.broker.incoming)
    if refusal := rig.try_start(service=name):
        assert names_old_group(rig, [refusal]), f"the start failed for another cause: {refusal!r}"
        return
    again = rig.program.handler(label="before")
    assert names_old_group(rig, logged_errors(rig)), "no error named the old group before the first message"
    again.apply()
    wait_health(rig, "the old group", lambda health: health["ready"] and names_old_group(rig, health["problems"]))


@scenario("renamed-services")
def a_service_that_is_renamed_during_an_outage_applies_nothing_again(rig: Rig) -> None:
    name = run_under_old_name(rig)
    rig.broker_link.refuse()
    rig.start(service=name, refuse_renamed=True, fail_fast=False, timeout_ms=TIMEOUT_MS)
    rig.wait_for("refused connections", lambda: rig.broker_link.refusals)
    rig.broker_link.heal()
    rig.wait_for("an error that names the old group", lambda: names_old_group(rig, logged_errors(rig)))
    wait_health(rig, "the old group", lambda health: not health["ready"] and names_old_group(rig, health["problems"]))
    rig.stop()

    refusal = rig.try_start(service=name, refuse_renamed=True)
    assert names_old_group(rig, [refusal]), f"the next start was not refused: {refusal!r}"
    rig.expect_handled("before")


@scenario("renamed-services")
def a_second_service_starts_if_it_names_its_group_or_has_run_before(rig: Rig) -> None:
    name = run_under_old_name(rig)
    rig.start(service=name, group=name, refuse_renamed=True)
    rig.program.handler(label="before").apply()
    rig.wait_for("the second service's row", lambda: len(rig.database.effects()) == 2)
    rig.stop()

    # As if they had been pruned.
    rig.database.run(f"DELETE FROM tallymq_inbox WHERE consumer_group = '{name}'")
    rig.start(service=name, refuse_renamed=True)
    rig.deliver("after").apply()
    rig.wait_for("the second service's next row", lambda: "after" in rig.database.effects())
    wait_ready(rig)
    expect("the logged errors", logged_errors(rig), [])
