"""A client verifies at startup the write privileges of checks, the outbox and cleanup, which run in the background."""

import contextlib

import pytest

from tallymq import ConfigurationError, Tally
from tallymq.memory import Broker
from tests.support.sdk import adapters
from tests.support.servers import Postgres


@pytest.mark.needs_postgres
def test_a_role_that_may_not_write_as_a_check_does_is_refused_at_start(
    postgres: Postgres, memory_broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    url = bank.url().replace("bank@", "reader@")

    def start() -> None:
        with Tally(memory_broker.url, group="bank-a", checker=url) as tally:
            tally.start()

    with contextlib.closing(postgres.connect()) as server:
        server.execute("CREATE ROLE reader LOGIN")
        for rights in ("SELECT", "INSERT"):
            server.execute(f"GRANT {rights} ON tallymq_txn TO reader")
            with pytest.raises(ConfigurationError, match="Grant SELECT, INSERT, UPDATE and DELETE"):
                start()
        # With UPDATE, checks can be answered. Without DELETE, markers are just not cleaned up.
        for rights, warned in (("UPDATE", True), ("DELETE", False)):
            server.execute(f"GRANT {rights} ON tallymq_txn TO reader")
            caplog.clear()
            start()
            assert ("may not delete them" in caplog.text) is warned
        assert server.execute("SELECT count(*) FROM tallymq_txn").fetchone() == (0,)
