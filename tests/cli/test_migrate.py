"""`tallymq migrate` creates the tables, or prints a revision that Alembic runs on each database."""

import contextlib
from pathlib import Path

import pytest
import sqlalchemy
from alembic import command
from alembic.autogenerate import compare_metadata
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import Engine

from tallymq.cli.exits import Exit
from tallymq.databases.alembic import include_object
from tallymq.databases.schema import statements, table_names
from tests.support.cli.outcome import Tallymq
from tests.support.servers import MariaDb, Postgres

ENVIRONMENT = """
from alembic import context

connection = context.config.attributes["connection"]
context.configure(connection=connection)
with context.begin_transaction():
    context.run_migrations()
"""
USERS_OWN = """
from alembic import op

revision = "8f3ac1"
down_revision = None


def upgrade():
    op.execute("CREATE TABLE account (id INTEGER)")


def downgrade():
    op.execute("DROP TABLE account")
"""


def migrate(engine: Engine, scripts: Path, how: str, target: str) -> None:
    config = Config()
    config.set_main_option("script_location", str(scripts))
    with engine.begin() as connection:
        config.attributes["connection"] = connection
        getattr(command, how)(config, target)


def tables(engine: Engine) -> set[str]:
    return set(sqlalchemy.inspect(engine).get_table_names())


@pytest.mark.parametrize("follows", [False, True], ids=["branch", "after"])
@pytest.mark.parametrize(
    "dialect",
    [
        "sqlite",
        pytest.param("postgresql", marks=pytest.mark.needs_postgres),
        pytest.param("mariadb", marks=pytest.mark.needs_mariadb),
    ],
)
def test_alembic_creates_and_drops_the_tables(bare_cli: Tallymq, dialect: str, follows: bool, tmp_path: Path) -> None:
    (tmp_path / "versions").mkdir()
    (tmp_path / "env.py").write_text(ENVIRONMENT, encoding="utf-8")
    (tmp_path / "versions" / "8f3ac1.py").write_text(USERS_OWN, encoding="utf-8")
    printed = bare_cli("migrate", dialect, "--alembic", *(["--after", "8f3ac1"] if follows else []))
    (tmp_path / "versions" / "tallymq_0001.py").write_text(printed.out, encoding="utf-8")
    with contextlib.ExitStack() as stack:
        if dialect == "sqlite":
            url = f"sqlite:///{tmp_path / 'bank.db'}"
        elif dialect == "postgresql":
            url = f"postgresql+psycopg://bank@127.0.0.1:{stack.enter_context(Postgres()).port}/postgres"
        else:
            url = f"mysql+pymysql://root@127.0.0.1:{stack.enter_context(MariaDb()).port}/bank"
        engine = sqlalchemy.create_engine(url)
        stack.callback(engine.dispose)
        migrate(engine, tmp_path, "upgrade", "heads")
        assert tables(engine) == {"account", "alembic_version", *table_names()}
        with engine.begin() as connection:
            connection.exec_driver_sql("INSERT INTO tallymq_txn VALUES ('0123456789abcdef0123456789abcdef', 1, 1)")
        migrate(engine, tmp_path, "downgrade", "8f3ac1" if follows else "tallymq@base")
        assert tables(engine) == {"account", "alembic_version"}


@pytest.mark.parametrize("follows", [False, True], ids=["branch", "after"])
def test_a_later_revision_adds_newer_tables_and_keeps_them(bare_cli: Tallymq, follows: bool, tmp_path: Path) -> None:
    (tmp_path / "versions").mkdir()
    (tmp_path / "env.py").write_text(ENVIRONMENT, encoding="utf-8")
    (tmp_path / "versions" / "8f3ac1.py").write_text(USERS_OWN, encoding="utf-8")
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path / 'bank.db'}")

    def apply(revision: str, *options: str) -> set[str | None]:
        """Return the outbox's indexes."""
        printed = bare_cli("migrate", "sqlite", "--alembic", *options)
        (tmp_path / "versions" / f"{revision}.py").write_text(printed.out, encoding="utf-8")
        migrate(engine, tmp_path, "upgrade", "heads")
        return {each["name"] for each in sqlalchemy.inspect(engine).get_indexes("tallymq_outbox")}

    indexes = apply("tallymq_0001", *(["--after", "8f3ac1"] if follows else []))
    with engine.begin() as connection:
        # Restore the schema of an earlier version.
        connection.exec_driver_sql("DROP INDEX tallymq_outbox_waiting")
    assert apply("tallymq_0002", "--rev-id", "tallymq_0002", "--after", "tallymq_0001") == indexes
    migrate(engine, tmp_path, "downgrade", "tallymq_0001" if follows else "tallymq@tallymq_0001")
    assert tables(engine) == {"account", "alembic_version", *table_names()}
    engine.dispose()


@pytest.mark.needs_postgres
def test_tables_are_brought_up_to_date_while_others_use_them() -> None:
    """If the migration waited for a lock, all users of the outbox would queue behind it."""
    with Postgres() as server, server.connect() as migration, server.connect() as other:
        for sql in statements("postgresql"):
            migration.execute(sql.encode())
        # Restore the schema of an earlier version.
        migration.execute("DROP INDEX tallymq_outbox_waiting")
        migration.execute("CREATE INDEX tallymq_outbox_group ON tallymq_outbox (producer_group, txn_id, row_id)")
        migration.execute("SET lock_timeout = '5s'")
        for use in ("SELECT", "DELETE"):
            with other.transaction():
                other.execute(f"{use} FROM tallymq_outbox")
                for sql in statements("postgresql"):
                    migration.execute(sql.encode())
                made = migration.execute("SELECT to_regclass('tallymq_outbox_waiting') IS NOT NULL").fetchone()
                assert made == (True,)


def test_invalid_revision_arguments_are_rejected(bare_cli: Tallymq) -> None:
    for arguments in (
        ("--alembic", "--after", "x'); import os"),
        ("--alembic", "--after", "8f3ac1", "--rev-id", "x'); import os"),
        ("--alembic", "--rev-id", "tallymq_0002"),
        ("--after", "8f3ac1"),
        ("--alembic", "--after", "heads"),
        ("--alembic", "--after", "tallymq_0001"),
        ("--apply", "sqlite:///bank.db"),
        ("--rev-id", "tallymq_0002"),
    ):
        assert bare_cli("migrate", "sqlite", *arguments).code == Exit.USAGE
    (item,) = bare_cli("migrate", "sqlite", "--alembic", "-o", "json").data
    assert item["dialect"] == "sqlite"
    compile(item["alembic"], "tallymq_0001.py", "exec")


def test_apply_creates_tables_that_autogenerate_leaves_alone(bare_cli, tmp_path, monkeypatch):
    url = f"sqlite:///{tmp_path / 'new.db'}"
    assert {each["name"] for each in bare_cli("migrate", "--apply", url, "-o", "json").data} >= set(table_names())
    monkeypatch.setenv("TALLYMQ_DATABASE_URL", url)
    assert bare_cli("migrate", "--apply", "-o", "json").data == []
    models = sqlalchemy.MetaData()
    for name in ("account", "tallymq_messages"):
        sqlalchemy.Table(name, models, sqlalchemy.Column("id", sqlalchemy.Integer))
    with sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool).begin() as connection:
        for name in ("obsolete", "tallymq_of_a_later_version"):
            connection.exec_driver_sql(f"CREATE TABLE {name} (id INTEGER)")
        found = compare_metadata(
            MigrationContext.configure(connection, opts={"include_object": include_object}), models
        )
    assert [(change, table.name) for change, table in found] == [("add_table", "account"), ("remove_table", "obsolete")]


def test_a_url_without_apply_is_rejected_without_its_password(bare_cli):
    failed = bare_cli("migrate", "postgresql://bank:hunter2@127.0.0.1/bank")
    assert (failed.code, "--apply" in failed.err, "hunter2" in failed.err) == (Exit.USAGE, True, False)


def test_after_head_follows_the_only_head_of_the_project(bare_cli, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    arguments = ("migrate", "sqlite", "--alembic", "--after", "head")
    assert "alembic heads" in bare_cli(*arguments).err
    command.init(Config("alembic.ini"), "migrations")
    for name in ("first", "second"):
        command.revision(Config("alembic.ini"), rev_id=name)
    # A shell creates the file before it runs the command.
    (file := tmp_path / "migrations" / "versions" / "tallymq_0001.py").touch()
    file.write_text(bare_cli(*arguments).out, encoding="utf-8")
    assert [each.revision for each in ScriptDirectory("migrations").walk_revisions()] == [
        "tallymq_0001",
        "second",
        "first",
    ]
    assert "another --rev-id" in bare_cli(*arguments).err
    command.revision(Config("alembic.ini"), rev_id="side", head="first", splice=True)
    assert "several heads: side, tallymq_0001" in bare_cli(*arguments, "--rev-id", "tallymq_0002").err
