"""The scenarios for a service that starts on its old database under a new name."""

from tests.conformance.production.steps import TIMEOUT_MS, logged_texts, wait_health, wait_ready
from tests.conformance.program import Event
from tests.conformance.rig import Rig, expect, scenario

LARGE_INBOX_ROWS = 30_000


def run_under_old_name(rig: Rig) -> str:
    """Apply one message, stop, and return a new name that does not contain the old one."""
    rig.start()
    rig.broker.send("before")
    rig.drain()
    rig.stop()
    return f"renamed-{rig.broker.group[::-1]}"


def names_old_group(rig: Rig, texts: list[str]) -> bool:
    # The topic's name begins with the group's.
    return any(rig.broker.group in text.replace(rig.broker.incoming, "") for text in texts)


@scenario("renaming-a-service-or-a-consumer-group")
def a_renamed_service_is_refused_until_it_names_its_old_group(rig: Rig) -> None:
    broker = rig.broker
    name = run_under_old_name(rig)
    broker.send("after")
    refusal = rig.try_start(service=name)
    assert names_old_group(rig, [refusal]), f"the start was not refused for the old group: {refusal!r}"
    assert name in refusal, f"the refusal does not name the new group: {refusal!r}"

    # As `tallymq apply` does before a deployment.
    broker.admin.create_group(name, topic=broker.incoming)
    refusal = rig.try_start(service=name)
    assert names_old_group(rig, [refusal]), f"a group that was created in advance was not refused: {refusal!r}"

    rig.start(service=name, group=broker.group)
    rig.drain()
    rig.expect_handled("before", "after")


@scenario("renaming-a-service-or-a-consumer-group")
def a_service_that_is_renamed_during_an_outage_applies_nothing_again(rig: Rig) -> None:
    name = run_under_old_name(rig)
    rig.broker_link.refuse()
    rig.start(service=name, fail_fast=False, timeout_ms=TIMEOUT_MS)
    rig.wait_for("refused connections", lambda: rig.broker_link.refusals)
    rig.broker_link.heal()

    def is_refused(health: Event) -> bool:
        assert not health["ready"], f"the client is ready before its check for a rename: {health}"
        return names_old_group(rig, health["problems"])

    wait_health(rig, "the old group", is_refused)
    rig.wait_for("an error that names the old group", lambda: names_old_group(rig, logged_texts(rig, level="error")))
    rig.stop()

    refusal = rig.try_start(service=name)
    assert names_old_group(rig, [refusal]), f"the next start was not refused: {refusal!r}"
    rig.expect_handled("before")


@scenario("renaming-a-service-or-a-consumer-group")
def a_second_service_starts_if_it_names_its_group_or_has_run_before(rig: Rig) -> None:
    name = run_under_old_name(rig)
    rig.start(service=name, group=name)
    rig.program.handler(label="before").apply()
    rig.wait_for("the second service's row", lambda: len(rig.database.effects()) == 2)
    rig.stop()

    # As if they had been pruned.
    rig.database.run(f"DELETE FROM tallymq_inbox WHERE consumer_group = '{name}'")
    rig.start(service=name)
    rig.deliver("after").apply()
    rig.wait_for("the second service's next row", lambda: "after" in rig.database.effects())
    wait_ready(rig)
    expect("the logged errors", logged_texts(rig, level="error"), [])


@scenario("renaming-a-service-or-a-consumer-group", database="postgresql")
def a_new_handler_reads_few_rows_of_a_large_inbox(rig: Rig) -> str:
    database = rig.database
    database.run(
        f"INSERT INTO tallymq_inbox SELECT '{rig.broker.group}', md5(number::text), 'another-topic', 0, number, 0"
        f" FROM generate_series(1, {LARGE_INBOX_ROWS}) AS number"
    )
    database.run("ANALYZE tallymq_inbox")
    rig.start()
    rig.deliver("first").apply()
    rig.drain()
    rig.stop()

    # A session reports its reads at the latest when it ends.
    others = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    rig.wait_for("the client's sessions to end", lambda: not database.run(others))
    (read,) = database.run(
        "SELECT seq_tup_read + (SELECT SUM(idx_tup_read) FROM pg_stat_user_indexes WHERE relid = tables.relid)"
        " FROM pg_stat_user_tables AS tables WHERE relname = 'tallymq_inbox'"
    )
    assert read < LARGE_INBOX_ROWS // 2, f"the start has read {read} of {LARGE_INBOX_ROWS} rows"
    return f"{read} of {LARGE_INBOX_ROWS} rows read"
