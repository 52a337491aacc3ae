"""`tallymq doctor` names each fault of a database, and its fixes work."""

import re
import sqlite3
import time

import pytest

from tallymq import Tally
from tallymq._base.records import outgoing
from tallymq._db.steps import Statement
from tallymq._outbox import rows as outbox
from tallymq._relay.running import prepare
from tallymq._relay.table import table_of
from tallymq.cli.exits import Exit
from tallymq.databases.schema import table_names
from tallymq.doctor import _inbox, _sources, _vacuum, examine, examine_async
from tests.support.paths import ROOT
from tests.support.ports import free_port
from tests.support.sdk import adapters
from tests.support.sdk.checks import SERVERS, run, sql
from tests.support.servers import MariaDb
from tests.support.waiting import wait_for

on_servers = pytest.mark.parametrize("books", SERVERS, indirect=True)
on_postgres = pytest.mark.parametrize("books", SERVERS[:1], indirect=True)


@pytest.fixture(params=["sqlite", *SERVERS])
def books(request, tmp_path):
    where = tmp_path / "bank.db" if request.param == "sqlite" else request.getfixturevalue(request.param)
    made = getattr(adapters, f"{request.param}_bank")(where)
    made.prepare()
    return made


def errors(url, **options):
    return [each for each in examine(url, **options) if each.level == "error"]


def url_of_new_role(books, name):
    role = f"{name}@localhost" if books.dialect == "mysql" else name
    grants = [f"GRANT SELECT, INSERT, UPDATE, DELETE ON {each} TO {role}" for each in table_names()]
    run(books, sql(f"CREATE USER {role}", *grants))
    return books.url().replace("//bank@", f"//{name}@").replace("//root@", f"//{name}@"), role


def test_a_migrated_database_has_no_errors_and_stays_empty(books):
    assert errors(books.url()) == []
    assert not any(books.ask(f"SELECT 1 FROM {each}") for each in table_names())


def test_a_driver_whose_hooks_do_not_fire_is_found(books, monkeypatch):
    for driver in ("sqlite", "psycopg", "mysql"):
        monkeypatch.setattr(f"tallymq._db.drivers.{driver}.intercept", lambda *_arguments: lambda: None)
    found = errors(books.url())
    assert [(each.check, each.problem.partition(" on ")[0]) for each in found] == [
        ("guard", "A COMMIT statement"),
        ("guard", "commit()"),
    ]


def test_missing_tables_stranded_rows_and_stuck_sagas_are_found(books):
    run(books, outbox.defer("gone", [outgoing(topic, b"") for topic in ("old", "new", "bad")]))
    changes = sql(
        "DROP TABLE tallymq_inbox",
        "UPDATE tallymq_outbox SET created_ms = 1 WHERE topic = 'old'",
        "UPDATE tallymq_outbox SET refusal = 'UNKNOWN_TOPIC' WHERE topic = 'bad'",
        "INSERT INTO tallymq_messages (topic, created_at) VALUES ('orders', '2020-01-01 00:00:00')",
        "INSERT INTO tallymq_saga VALUES ('k', 'gone', 'trip', '1', 'stuck', 0, '', '')",
    )
    run(books, changes)
    found = [each.problem.rpartition(": ")[2] for each in errors(books.url())]
    assert found == ["tallymq_inbox.", "'gone' (1).", "'orders' (1).", "'UNKNOWN_TOPIC' (1).", "'trip' (1)."]
    assert [each.check for each in errors(books.url(), group="other")] == ["tables", "stranded"]


def drain(books, **options):
    """Register a new table of the application's, as its relay does."""
    columns = "id INTEGER PRIMARY KEY, body TEXT, made TIMESTAMP NULL, sent_flag INTEGER"
    run(books, sql("DROP TABLE IF EXISTS events", f"CREATE TABLE events ({columns})"))
    run(books, prepare(books.dialect, table_of("events", topic="t", **options)))


def about_events(books):
    return [(each.level, each.problem) for each in examine(books.url()) if "events" in each.problem]


@pytest.mark.sample(2)
def test_old_rows_of_a_drained_table_are_found(books):
    drain(books, columns="created_at=made", where="(sent_flag IS NULL OR sent_flag IN (0))")
    run(books, sql("INSERT INTO events VALUES (1, '', '2020-01-01', 1), (2, '', CURRENT_TIMESTAMP, 0)"))
    assert about_events(books) == []
    run(books, sql("UPDATE events SET sent_flag = 0"))
    assert about_events(books) == [("error", "Rows of events have waited for over 5 minutes. It has 2 waiting.")]
    run(books, sql("DROP TABLE events"))
    assert about_events(books) == []


@pytest.mark.long
@pytest.mark.parametrize("books", ["sqlite"], indirect=True)
def test_rows_without_a_time_are_found_if_no_relay_takes_them(books):
    drain(books, where="true")
    run(books, sql("INSERT INTO events (id) VALUES (1)"))
    assert about_events(books) == [("error", "No relay has taken a row of events for 3 seconds. It has 1 waiting.")]


@pytest.mark.parametrize("books", ["sqlite"], indirect=True)
@pytest.mark.parametrize(("token", "level"), [(7, "error"), (-7, "warning")])
def test_a_table_of_an_older_relay_is_checked_unless_that_had_a_condition(books, token, level):
    table = "CREATE TABLE events AS SELECT 1 AS id, '2020-01-01' AS created_at"
    run(books, sql(table, f"INSERT INTO tallymq_intake VALUES ('events', 'relay-1', {token})"))
    assert [found for found, _problem in about_events(books)] == [level]


@pytest.mark.sample(1)
@on_servers
def test_a_drained_table_that_cannot_be_checked_is_named(books):
    drain(books, where="ABS(sent_flag) = 0")
    run(books, sql("INSERT INTO events (id) VALUES (1)"))
    url, _role = url_of_new_role(books, "visitor")
    for each, reason in ((books.url(), "calls a function"), (url, "may not read")):
        (found,) = [found for found in examine(each) if "events" in found.problem]
        assert (found.level, reason in found.problem) == ("warning", True)


@on_servers
def test_the_printed_statements_correct_grants_and_unsafe_tables(books):
    url, role = url_of_new_role(books, "teller")
    unsafe = "ENGINE = MyISAM" if books.dialect == "mysql" else "SET UNLOGGED"
    run(books, sql(f"REVOKE SELECT, DELETE ON tallymq_outbox FROM {role}", f"ALTER TABLE tallymq_txn {unsafe}"))
    table, grant, unread = errors(url)
    assert grant.problem == "The role lacks SELECT, DELETE on tallymq_outbox."
    assert (unread.check, "could not finish" in unread.problem) == ("stranded", True)
    run(books, sql(table.fix, grant.fix))
    assert errors(url) == []


def test_a_table_without_its_key_is_found(books):
    run(
        books, sql("DROP TABLE tallymq_txn", "CREATE TABLE tallymq_txn (txn_id CHAR(32), state INT, created_ms BIGINT)")
    )
    (found,) = errors(books.url())
    assert found.check == "keys"
    assert found.problem.startswith("tallymq_txn lacks its primary key (txn_id)")


@on_postgres
async def test_policies_and_settings_are_those_of_the_role(books):
    url, role = url_of_new_role(books, "clerk")
    secure = "ALTER TABLE tallymq_outbox ENABLE ROW LEVEL SECURITY"
    run(books, sql(secure, f"ALTER ROLE {role} SET synchronous_commit = off"))
    for each in (url, url.replace("postgresql", "postgresql+asyncpg")):
        assert [found.check for found in await examine_async(each)] == ["policies", "durability"]


@on_postgres
def test_rows_in_a_tenants_schema_are_found(books):
    run(books, outbox.defer("bank", [outgoing("t", b"")]))
    copy = "CREATE TABLE acme.tallymq_outbox AS TABLE tallymq_outbox"
    run(books, sql("CREATE SCHEMA acme", copy, "UPDATE acme.tallymq_outbox SET created_ms = 1"))
    found = errors(books.url())
    run(books, sql("DROP SCHEMA acme CASCADE"))
    assert ["acme.tallymq_outbox" in each.problem for each in found] == [True]


@pytest.fixture(params=["", pytest.param("+asyncpg", marks=pytest.mark.soak)], ids=["psycopg", "asyncpg"])
def of_check(request):
    """Return a function that gives the findings of one check, through each driver."""
    return lambda url, check: [
        each for each in examine(url.replace("://", f"{request.param}://")) if each.check == check
    ]


@pytest.fixture
def own_roles(books):
    """Drop the roles that a test makes, so that it can run again on the same server."""
    roles = "SELECT rolname FROM pg_roles"
    before = books.ask(roles)
    yield
    for (role,) in set(books.ask(roles)) - set(before):
        run(books, sql(f"DROP OWNED BY {role}", f"DROP ROLE {role}"))


@on_postgres
@pytest.mark.long
@pytest.mark.usefixtures("own_roles")
def test_tables_that_visitors_may_use_are_named_and_stay_as_they_are(books, of_check, bare_cli, memory_broker, caplog):
    grant = "GRANT ALL ON tallymq_messages, tallymq_saga TO anon, staff"
    run(books, sql("CREATE ROLE anon", "CREATE ROLE staff", grant, "DROP TABLE tallymq_pruner"))
    migrated = bare_cli("migrate", "--apply", books.url())
    revoke = "REVOKE ALL ON public.tallymq_messages, public.tallymq_saga FROM anon"
    assert migrated.code == Exit.OK
    assert revoke in migrated.err
    with Tally(memory_broker.url, group="bank", checker=books.url()) as tally:
        tally.migrate()
    assert revoke in caplog.text
    assert [each.fix for each in of_check(books.url(), "exposure")] == [revoke]

    run(books, sql("ALTER TABLE tallymq_saga ENABLE ROW LEVEL SECURITY", "GRANT SELECT ON tallymq_txn TO PUBLIC"))
    fixes = [each.fix for each in of_check(books.url(), "exposure")]
    assert fixes == ["REVOKE ALL ON public.tallymq_txn FROM PUBLIC", "REVOKE ALL ON public.tallymq_messages FROM anon"]
    run(books, sql(*fixes))
    assert bare_cli("migrate", "--apply", books.url()).err.count("Warning") == 0
    run(books, sql("CREATE POLICY open ON tallymq_saga USING (true)"))
    assert [each.fix for each in of_check(books.url(), "exposure")] == ["REVOKE ALL ON public.tallymq_saga FROM anon"]


@on_postgres
@pytest.mark.long
@pytest.mark.usefixtures("own_roles")
def test_the_session_that_holds_vacuum_back_is_named(books, of_check, postgres, monkeypatch):
    monkeypatch.setattr(_vacuum, "DEAD_ROWS_MIN", 100)
    monkeypatch.setattr(_sources, "WATCH_S", 0.0)
    url, _role = url_of_new_role(books, "watcher")
    rows = "INSERT INTO tallymq_messages (topic) SELECT 't' FROM generate_series(1, 100)"
    with postgres.connect() as dump:
        dump.execute("SET application_name = pg_dump; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        assert of_check(url, "vacuum") == []
        run(books, sql(rows, "DELETE FROM tallymq_messages"))
        wait_for("the statistics", lambda: books.ask("SELECT 1 FROM pg_stat_user_tables WHERE n_dead_tup >= 100"))
        (found,) = of_check(url, "vacuum")
        assert found.problem.startswith(f"Session {dump.info.backend_pid} of the role bank (pg_dump) holds vacuum back")
        dump.execute("COMMIT")
    assert of_check(url, "vacuum") == []


@on_postgres
@pytest.mark.long
@pytest.mark.usefixtures("own_roles")
def test_a_sequence_that_is_behind_its_table_is_found_and_the_printed_statement_corrects_it(books, of_check):
    columns = "id serial PRIMARY KEY, body text, created_at timestamptz DEFAULT now()"
    run(books, sql("DROP TABLE IF EXISTS events", f"CREATE TABLE events ({columns})"))
    run(books, prepare(books.dialect, table_of("events", topic="t")))
    url, _role = url_of_new_role(books, "sender")
    copied = "INSERT INTO tallymq_messages (id, topic, created_at) OVERRIDING SYSTEM VALUE "
    run(books, sql(copied + "VALUES (7, 't', now() - interval '1 minute')", "INSERT INTO events VALUES (1, '')"))
    assert len(of_check(books.url(), "sequences")) == 2
    # This role may not read the sequences, so it sees the fault only once a row has overtaken another.
    assert of_check(url, "sequences") == []
    run(books, sql("INSERT INTO tallymq_messages (topic) VALUES ('t')"))
    assert ["tallymq_messages_id_seq" in each.problem for each in of_check(url, "sequences")] == [True]
    run(books, sql(*(each.fix for each in of_check(books.url(), "sequences"))))
    assert of_check(books.url(), "sequences") == []


@pytest.mark.soak
@pytest.mark.needs_mariadb
def test_a_galera_member_that_does_not_wait_for_the_others_is_found():
    """Debian's MariaDB comes with Galera's library."""
    listeners = f"gmcast.listen_addr=tcp://127.0.0.1:{free_port()};ist.recv_addr=127.0.0.1:{free_port()}"
    galera = (
        "--wsrep-on",
        "--wsrep-provider=/usr/lib/galera/libgalera_smm.so",
        f"--wsrep-provider-options={listeners};gcache.size=16M",
        "--wsrep-cluster-address=gcomm://",
        "--wsrep-node-address=127.0.0.1",
        "--binlog-format=ROW",
    )
    with MariaDb(*galera) as server:
        books = adapters.mariadb_bank(server)
        wait_for("the member", lambda: books.ask("SHOW STATUS LIKE 'wsrep_ready'") == [("wsrep_ready", "ON")])
        books.prepare()
        (found,) = examine(books.url())
        assert found.check == "order"
        assert "wsrep_sync_wait = 7" in found.fix
        books.do("SET GLOBAL wsrep_sync_wait = 7")
        assert examine(books.url()) == []


@pytest.mark.parametrize(("level", "checks"), [("FULL", []), ("NORMAL", []), ("OFF", ["durability"])])
def test_sqlite_is_a_risk_only_if_the_program_turns_syncs_off(path, level, checks):
    def connect():
        connection = sqlite3.connect(path)
        connection.execute(f"PRAGMA synchronous = {level}")
        return connection

    assert [each.check for each in examine(connect)] == checks


def test_the_exit_code_tells_errors_from_warnings(path, bare_cli):
    books = adapters.sqlite_bank(path)
    run(books, sql("PRAGMA journal_mode = DELETE", "DROP TABLE tallymq_saga"))
    assert "fix: Run the SQL that `tallymq migrate sqlite` prints" in bare_cli("doctor", books.url()).out
    assert [bare_cli("doctor", books.url(), *more).code for more in ([], ["--strict"])] == [Exit.OK, Exit.DIFFERENT]
    run(books, sql("PRAGMA journal_mode = WAL", "DROP TABLE tallymq_txn"))
    ran = bare_cli("doctor", books.url(), "-o", "json")
    assert (ran.code, [each["check"] for each in ran.data]) == (Exit.DIFFERENT, ["tables"])
    assert bare_cli("doctor", books.url() + "-missing").code == Exit.USAGE
    ran = bare_cli("doctor", f"postgresql://bank:hunter2@127.0.0.1:{free_port()}/bank")
    assert (ran.code, "hunter2" in ran.err) == (Exit.UNAVAILABLE, False)


def advice(url, check):
    return [each for each in examine(url, advice=True) if each.check == check]


@pytest.mark.long
@on_servers
def test_the_printed_settings_end_the_advice_on_dead_clients(books):
    is_mysql = books.dialect == "mysql"
    (found,) = advice(books.url(), "dead_clients")
    assert ("PgBouncer" in found.fix) == (not is_mysql)
    if is_mysql and "sysctl" in found.fix:
        changes, resets = ["SET GLOBAL wait_timeout = 300"], ["SET GLOBAL wait_timeout = DEFAULT"]
    else:
        changes = re.findall(r"(?:SET GLOBAL|ALTER SYSTEM) [^;]+", found.fix)
        # ALTER SYSTEM would take effect only after a while.
        changes = [each.replace("ALTER SYSTEM", "ALTER ROLE CURRENT_USER") for each in changes]
        resets = [re.sub(r"= \d+", "= DEFAULT", each) for each in changes]
    run(books, sql(*changes))
    try:
        assert advice(books.url(), "dead_clients") == []
    finally:
        run(books, sql(*resets))


@pytest.mark.long
@on_servers
def test_the_manuals_query_finds_the_open_transaction_of_a_sender(books, request):
    is_mysql = books.dialect == "mysql"
    page = (ROOT / "docs/troubleshooting.md").read_text(encoding="utf-8")
    (query,) = re.findall(rf"\| {'MySQL, MariaDB' if is_mysql else 'PostgreSQL'} \| `(SELECT .+?)`", page)
    with request.getfixturevalue("mariadb" if is_mysql else "postgres").connect() as sender:
        cursor = sender.cursor()
        cursor.execute("BEGIN")
        cursor.execute("SELECT CONNECTION_ID()" if is_mysql else "SELECT pg_backend_pid()")
        (session,) = cursor.fetchone()
        cursor.execute("DELETE FROM tallymq_txn")
        assert [row[0] for row in wait_for("the session", lambda: books.ask(query))] == [session]


def handled(group, topic, days_ago):
    created_ms = int((time.time() - days_ago * 86_400) * 1_000)
    return f"INSERT INTO tallymq_inbox VALUES ('{group}', '{topic:0>32}', '{topic}', 0, 0, {created_ms})"


def pruned(group, topic, days_ago):
    finished_ms = int((time.time() - days_ago * 86_400) * 1_000)
    return f"INSERT INTO tallymq_pruner VALUES ('{group}', '{topic}', '', 0, {finished_ms})"


@pytest.mark.sample(1, rest="long")
def test_old_inbox_rows_are_found_unless_they_were_pruned_lately(books):
    rows = [handled("bank", topic, 40) for topic in ("never", "once", "daily")] + [handled("mail", "young", 30)]
    run(books, sql(*rows, pruned("bank", "once", 40), pruned("bank", "daily", 1)))
    (found,) = advice(books.url(), "inbox")
    assert found.problem.endswith("older rows: 'bank' on 'never', 'bank' on 'once'.")


@pytest.mark.parametrize("books", ["sqlite"], indirect=True)
def test_a_large_inbox_is_found_while_its_rows_are_young(books, monkeypatch):
    monkeypatch.setattr(_inbox, "LARGE_ROWS", 1)
    run(books, sql(handled("bank", "a", 1), handled("bank", "b", 1), pruned("bank", "b", 1)))
    (found,) = advice(books.url(), "inbox")
    assert found.problem.endswith("more than 1 rows: 'bank' on 'a'.")


@pytest.mark.long
@pytest.mark.sample(1)
def test_the_printed_statement_ends_the_advice_on_a_topic_that_a_group_has_left(books):
    run(books, sql(handled("shop", "clicks", 40), handled("shop", "orders", 1)))
    with Tally("memory://") as tally:
        for topic in ("clicks", "orders"):
            tally.admin.create_topic(topic)
            tally.admin.create_group("shop", topic=topic)
        tally.admin.leave_topic("shop", "clicks")
        tally.admin.prune_tables(books.url(), keep="30d")
    (found,) = advice(books.url(), "inbox")
    assert found.problem.endswith("'shop' on 'clicks'.")
    (statement,) = re.findall("`(DELETE .+?)`", found.fix)
    run(books, sql(statement.replace("GROUP", "shop").replace("TOPIC", "clicks")))
    assert advice(books.url(), "inbox") == []
    assert [row[0] for row in run(books, topics_in_inbox())] == ["orders"]


def topics_in_inbox():
    return (yield Statement("SELECT topic FROM tallymq_inbox WHERE consumer_group = 'shop'")).rows


def test_advice_changes_no_exit_code_and_reaches_programs_only_on_request(path, bare_cli):
    books = adapters.sqlite_bank(path)
    run(books, sql("PRAGMA journal_mode = WAL", handled("bank", "t", 40)))
    for_people = bare_cli("doctor", books.url(), "--strict")
    assert (for_people.code, "advice (inbox)" in for_people.out) == (Exit.OK, True)
    assert bare_cli("doctor", books.url(), "-o", "json").data == examine(books.url()) == []
    asked = bare_cli("doctor", books.url(), "--strict", "--advice", "-o", "json")
    assert (asked.code, [each["level"] for each in asked.data]) == (Exit.OK, ["advice"])
