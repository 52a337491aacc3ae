"""No library applies a stale delivery whose snapshot on PostgreSQL is older than the pruning of its key's row."""

import psycopg
import pytest

from tests.conformance.libraries import LIBRARIES, command_of
from tests.conformance.rig import Rig, Scenario
from tests.conformance.runner import assert_conforms

pytestmark = [pytest.mark.soak, pytest.mark.needs_postgres]


def pruned_after_the_snapshot(isolation: str) -> Scenario:
    def play(rig: Rig) -> None:
        database = rig.database
        database.run(f"ALTER DATABASE {database.name} SET default_transaction_isolation = '{isolation}'")
        rig.broker.allow_attempts(1)
        rig.start()
        rig.broker.send("first", key="a")
        rig.drain()
        database.run(f"UPDATE tallymq_turn SET token = {2**62}")
        with psycopg.connect(database.url) as cleanup:
            cleanup.isolation_level = psycopg.IsolationLevel.READ_COMMITTED
            # The insert takes its snapshot, and then waits for this lock.
            cleanup.execute("LOCK tallymq_inbox IN SHARE MODE")
            rig.broker.send("stale", key="a")
            waiting_inserts = f"{database.dialect.lock_waits} AND query LIKE '%INSERT INTO tallymq_inbox%'"
            rig.wait_for("the insert", lambda: database.run(waiting_inserts))
            cleanup.execute("UPDATE tallymq_turn SET turn = CONCAT('queue ', queue)")
        rig.drain()
        rig.expect_handled("first", dead=("stale",))

    return Scenario(play, "stale-deliveries", feature="")


@pytest.mark.parametrize("isolation", ["repeatable read", "serializable"])
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_delivery_is_stale_if_its_key_is_pruned_after_the_snapshot(library, isolation, tmp_path):
    assert_conforms(command_of(library), tmp_path, scenarios=[pruned_after_the_snapshot(isolation)])
