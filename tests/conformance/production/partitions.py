"""The scenarios for an inbox that an administrator has partitioned."""

from tests.conformance.production.steps import logged_texts
from tests.conformance.program import Transaction
from tests.conformance.rig import Rig, expect, scenario

KEY = "consumer_group, message_id"


def partition_inbox(rig: Rig, method: str, key: str, *bounds: str) -> None:
    """Give the empty inbox another primary key, and one partition for each bound."""
    run = rig.database.run
    if rig.database.dialect.kind == "mysql":
        partitions = ", ".join(f"PARTITION p{number} {bound}" for number, bound in enumerate(bounds))
        run(f"ALTER TABLE tallymq_inbox DROP PRIMARY KEY, ADD PRIMARY KEY ({key})")
        run(f"ALTER TABLE tallymq_inbox PARTITION BY {method} ({partitions})")
        return
    run("ALTER TABLE tallymq_inbox RENAME TO old_inbox")
    run(f"CREATE TABLE tallymq_inbox (LIKE old_inbox, PRIMARY KEY ({key})) PARTITION BY {method}")
    for number, bound in enumerate(bounds):
        run(f"CREATE TABLE p{number} PARTITION OF tallymq_inbox {bound}")


def refuse_call(handler: Transaction) -> None:
    raise AssertionError(f"a handler was called that the inbox cannot protect: {handler.event}")


def expect_no_delivery(rig: Rig, *causes: str) -> None:
    """Check that the client refuses to start, or names a cause and lets a message wait."""

    def names_cause(texts: list[str]) -> bool:
        return any(cause in text.lower() for cause in causes for text in texts)

    rig.broker.send("waiting")
    if refusal := rig.try_start():
        assert names_cause([refusal]), f"the start failed for another cause: {refusal!r}"
    else:
        rig.handle_until("a log line with the cause", lambda: names_cause(logged_texts(rig)), refuse_call)
        rig.stop()
    expect("the unfinished messages", rig.broker.lag(), 1)
    rig.expect_handled()


@scenario("partitioning-the-inbox")
def an_inbox_that_is_partitioned_by_time_applies_nothing(rig: Rig) -> None:
    bound = "VALUES LESS THAN MAXVALUE" if rig.database.dialect.kind == "mysql" else "DEFAULT"
    partition_inbox(rig, "RANGE (created_ms)", f"{KEY}, created_ms", bound)
    expect_no_delivery(rig, "primary key", "on conflict")


@scenario("partitioning-the-inbox", database="mariadb")
def a_missing_partition_is_no_duplicate(rig: Rig) -> None:
    partition_inbox(rig, "LIST COLUMNS (consumer_group)", KEY, "VALUES IN ('another group')")
    expect_no_delivery(rig, "partition")


@scenario("partitioning-the-inbox", is_slow=True)
def an_inbox_that_is_partitioned_by_its_key_skips_duplicates(rig: Rig) -> None:
    if rig.database.dialect.kind == "mysql":
        partition_inbox(rig, "KEY (message_id)", KEY, "", "")
    else:
        bounds = [f"FOR VALUES WITH (MODULUS 2, REMAINDER {remainder})" for remainder in range(2)]
        partition_inbox(rig, "HASH (message_id)", KEY, *bounds)
    rig.start()
    rig.broker.send("first", "second")
    rig.drain()
    rig.broker.admin.reset_group(rig.broker.group, rig.broker.incoming, to="earliest")
    rig.drain()
    rig.expect_handled("first", "second")
