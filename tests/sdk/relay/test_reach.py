"""A relay that may not see all rows, because of a policy or a switchover, says so and moves to the new primary."""

import uuid

import pytest

from tallymq import ConfigurationError, Tally
from tallymq._db import reach
from tallymq._relay.database import Database
from tallymq.cli.exits import Exit
from tests.support.ports import free_port
from tests.support.sdk.adapters import postgres_bank
from tests.support.sdk.outbox import Seen
from tests.support.sdk.relay import DIALECTS, INSERT, Db, on_postgresql, scrape
from tests.support.servers import Postgres
from tests.support.waiting import wait_for


def restricted(db: Db, table: str, *policies: str) -> str:
    """Return the URL of a role to which the table's policies apply."""
    role = f"r{uuid.uuid4().hex}"
    db.do(
        f"CREATE ROLE {role} LOGIN",
        f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}",
        f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY",
        *(f"CREATE POLICY p{at} ON {table} {each.format(role)}" for at, each in enumerate(policies)),
    )
    return db.url.replace("bank@", f"{role}@")


@on_postgresql
@pytest.mark.parametrize(
    ("policies", "is_hidden", "is_all_hidden"),
    [
        (["TO bank USING (true)", "FOR INSERT WITH CHECK (true)"], True, True),
        (["USING (tag = 'a')"], True, False),
        (["USING (true)", "AS RESTRICTIVE USING (tag = 'a')"], True, False),
        (["USING (tag = 'a')", "TO {} USING (true)"], False, False),
    ],
)
def test_status_does_not_count_hidden_rows_as_none(db: Db, bare_cli, policies, is_hidden, is_all_hidden) -> None:
    url = restricted(db, "tallymq_messages", *policies)
    assert ("Row-level security" in bare_cli("relay", "status", url).err) == is_hidden
    assert (bare_cli("relay", "status", url, "--allow-row-security").code == Exit.USAGE) == is_all_hidden


@on_postgresql
def test_a_client_reports_a_policy_on_its_outbox_and_refuses_one_that_hides_all(db: Db, memory_broker, caplog) -> None:
    url = restricted(db, "tallymq_outbox", "USING (topic = current_setting('app.tenant', true))")
    with Tally(memory_broker.url, group="bank", checker=url, mode="outbox") as tally:
        tally.start()
        wait_for("the error", lambda: "may hide rows of tallymq_outbox" in caplog.text)
    db.do("DROP POLICY p0 ON tallymq_outbox")
    blind = Tally(memory_broker.url, group="bank", checker=url, mode="outbox")
    with pytest.raises(ConfigurationError, match="hides all rows"), blind:
        blind.start()


@on_postgresql
@pytest.mark.parametrize("driver", ["psycopg2", "asyncpg"])
def test_the_checks_run_on_the_other_drivers(db: Db, bare_cli, driver: str) -> None:
    url = restricted(db, "tallymq_messages", "USING (true)").replace("://", f"+{driver}://")
    Database(url).ask(reach.require_primary)
    assert bare_cli("relay", "status", url, "-o", "json").data["backlogs"][0]["waiting"] == 0


@pytest.mark.parametrize("db", DIALECTS[2:], indirect=True)
def test_a_read_only_mysql_server_is_no_primary(db: Db) -> None:
    db.do("SET GLOBAL read_only = ON")
    try:
        with pytest.raises(ConfigurationError, match="read_only"):
            Database(db.url).ask(reach.require_primary)
    finally:
        db.do("SET GLOBAL read_only = OFF")


def set_read_only(server: Postgres, value: str) -> None:
    with server.connect() as connection:
        connection.execute(f"ALTER SYSTEM SET default_transaction_read_only = {value}")
        connection.execute("SELECT pg_reload_conf()")


@pytest.mark.long
@pytest.mark.needs_postgres
def test_a_relay_is_unhealthy_without_a_primary_and_moves_to_the_new_one(start, cluster, topic) -> None:
    with Postgres() as old, Postgres() as new:
        for each in (old, new):
            postgres_bank(each).prepare()
        Db(postgres_bank(new)).do(INSERT + f"('{topic}', 'k', '1')")
        set_read_only(new, "on")
        url = f"postgresql://bank@127.0.0.1:{old.port},127.0.0.1:{new.port}/postgres?target_session_attrs=read-write"
        port = free_port()
        start(cluster.addresses, "--listen-http", f"127.0.0.1:{port}", url=url)
        wait_for("the first count", lambda: "backlog_rows" in scrape(port))
        set_read_only(old, "on")
        wait_for("the relay to report it", lambda: scrape(port)["up"] == 0)
        set_read_only(new, "off")
        with Seen(cluster, topic) as seen:
            assert seen.wait(1) == [1]
        wait_for("the relay to recover", lambda: scrape(port)["up"] == 1)
