"""`tally.migrate()` with other processes, a pooler, locks and few rights."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from tallymq import AsyncTally, ConfigurationError, OutcomeUnknown, Tally, Unavailable
from tallymq.databases.schema import statements, table_names
from tests.support.sdk.adapters import bank_of
from tests.support.servers import PgBouncer
from tests.support.waiting import wait_for

SERVERS = [
    pytest.param("psycopg", marks=pytest.mark.needs_postgres),
    pytest.param("pymysql", marks=pytest.mark.needs_mariadb),
]


def migrate(url, **options):
    with Tally("memory://", database=url) as tally:
        return tally.migrate(**options)


def race(bank, url):
    bank.do(*(f"DROP TABLE {name}" for name in table_names()))
    with ThreadPoolExecutor(6) as threads:
        return set().union(*threads.map(migrate, [url] * 6))


@pytest.mark.parametrize("name", ["sqlite3", *SERVERS])
def test_clients_migrate_at_the_same_time(name, request, tmp_path):
    bank = bank_of(request, tmp_path, name)
    assert race(bank, bank.url()) >= set(table_names())
    assert migrate(bank.url()) == []


@pytest.mark.needs_postgres
@pytest.mark.needs_pgbouncer
def test_no_lock_stays_behind_in_a_poolers_session(postgres, request, tmp_path):
    bank = bank_of(request, tmp_path, "psycopg")
    with PgBouncer(postgres) as pooler:
        assert race(bank, f"postgresql://bank@127.0.0.1:{pooler.port}/postgres") >= set(table_names())
        assert bank.ask("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'") == []


@pytest.mark.parametrize("name", SERVERS)
def test_the_right_to_create_is_needed_only_for_what_is_missing(name, request, tmp_path):
    bank = bank_of(request, tmp_path, name)
    if name == "psycopg":
        bank.do("CREATE ROLE app LOGIN", "REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    else:
        bank.do("FLUSH PRIVILEGES", "CREATE USER app@'127.0.0.1'", "GRANT SELECT ON bank.* TO app@'127.0.0.1'")
    url = bank.url().replace("bank@", "app@").replace("root@", "app@")
    assert migrate(url) == []
    bank.do("DROP TABLE tallymq_saga")
    with pytest.raises(ConfigurationError, match=r"refuses to create tallymq_saga:.*migrate --apply"):
        migrate(url)


@pytest.mark.needs_postgres
def test_a_tenants_schema_gets_no_tables_that_hide_the_shared_ones(request, tmp_path):
    bank = bank_of(request, tmp_path, "psycopg")
    bank.do("CREATE SCHEMA tenant", "DROP TABLE tallymq_saga")
    assert migrate(bank.url() + "?options=-csearch_path%3Dtenant,public") == ["tallymq_saga"]
    assert bank.ask("SELECT DISTINCT schemaname FROM pg_tables WHERE tablename ~ '^tallymq_'") == [("public",)]


@pytest.mark.needs_postgres
def test_a_migration_that_waits_for_a_writer_lets_other_writers_pass(postgres, request, tmp_path):
    bank = bank_of(request, tmp_path, "psycopg")
    bank.do("DROP INDEX tallymq_outbox_key")
    with ThreadPoolExecutor(1) as threads, postgres.connect() as writer:
        with writer.transaction():
            writer.execute("DELETE FROM tallymq_outbox")
            migrating = threads.submit(migrate, bank.url())
            wait_for("the migration waits", lambda: bank.ask("SELECT 1 FROM pg_locks WHERE NOT granted"))
            bank.do("SET lock_timeout = '20s'", "DELETE FROM tallymq_outbox")
        assert migrating.result() == ["tallymq_outbox_key"]


@pytest.fixture
def open_bank(request, tmp_path):
    """A bank without our tables, whose new tables are granted as on Supabase, and also to the application's role."""
    bank = bank_of(request, tmp_path, "psycopg")
    bank.do(
        *(f"DROP TABLE {name}" for name in table_names()),
        "CREATE ROLE anon; CREATE ROLE authenticated; CREATE ROLE shop",
        "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC, anon, authenticated, shop",
    )
    yield bank
    bank.do(
        "ALTER DEFAULT PRIVILEGES REVOKE ALL ON TABLES FROM PUBLIC",
        "DROP OWNED BY anon, authenticated, shop",
        "DROP ROLE anon, authenticated, shop",
    )


def usable_by(bank, role):
    rights = "SELECT, INSERT, UPDATE, DELETE, TRUNCATE"
    return {
        name
        for name in table_names()
        if bank.ask(f"SELECT 1 WHERE has_table_privilege('{role}', '{name}', '{rights}')")
    }


@pytest.mark.needs_postgres
def test_new_tables_are_closed_to_visitors_only(open_bank):
    migrate(open_bank.url())
    assert usable_by(open_bank, "anon") == set()
    assert usable_by(open_bank, "authenticated") == set()
    assert usable_by(open_bank, "shop") == set(table_names())


@pytest.mark.needs_postgres
def test_the_printed_sql_closes_new_tables_and_keeps_an_operators_grant(open_bank):
    open_bank.do(*statements("postgresql"))
    open_bank.do("GRANT INSERT ON tallymq_messages TO authenticated", *statements("postgresql"))
    assert usable_by(open_bank, "authenticated") == {"tallymq_messages"}


def test_errors_name_their_cause(request, tmp_path):
    with pytest.raises(ConfigurationError, match="database="):
        migrate(None)
    with pytest.raises(Unavailable, match="unable to open"):
        migrate(f"sqlite:///{tmp_path}/missing/bank.db")
    bank = bank_of(request, tmp_path, "sqlite3")
    with closing(bank.connect()) as writer:
        writer.executescript("DROP TABLE tallymq_saga; BEGIN IMMEDIATE")
        with pytest.raises(OutcomeUnknown, match="locked"):
            migrate(bank.url(), timeout_s=0.05)


async def test_an_async_block_may_begin_with_the_migration_of_both_databases(tmp_path):
    own, inbox = (f"sqlite:///{tmp_path}/{name}.db" for name in "ab")
    async with AsyncTally("memory://", service="bank", database=own, inbox=inbox) as tally:
        with pytest.raises(ConfigurationError, match=r"tally.migrate\(\)"):
            await tally.start()
        assert (await tally.migrate()).count("tallymq_txn") == 2
        await tally.start()
