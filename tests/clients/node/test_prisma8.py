"""The adapter for Prisma 8. It has its own project, so that building the package installs only one Prisma."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tallymq.databases import schema
from tests.clients.node.guide import block_with, compile_typescript
from tests.clients.node.suites import assert_node_tests_pass
from tests.conformance.runner import PRODUCTION_SCENARIOS, assert_conforms
from tests.examples.own_schema import OUR_RELATIONS, OWN_SCHEMA
from tests.support import nodejs, toolchains
from tests.support.nodes import Cluster
from tests.support.servers import Postgres

pytestmark = [pytest.mark.soak, pytest.mark.needs_npm, pytest.mark.needs_postgres]

PROJECT = Path(__file__).with_name("prisma8")
CONNECT = str(PROJECT / "connect.ts")
SUITES = ["adapters", "batches", "blocks", "flushes", "inserts", "managed", "prisma8", "production", "renames"]
SUITES += ["transactions"]
BANK_IMPORTS = """
import { contract } from "./contract.js";
"""
BANK_RUN = """
await tally.migrate();
await tally.start();
await pay("lilei", "hanmeimei", 100);
await pay("lilei", "hanmeimei", 5_000).then(() => process.exit(1), () => {});
for (const { payload } of await tally.testing().published()) await tally.testing().deliver("transfers", payload);
await tally.close();
await db.close();
"""


@pytest.fixture(autouse=True)
def _installed():
    toolchains.install_npm(PROJECT)


def conformance_program():
    return ["env", f"TEST_PRISMA_8={CONNECT}", *nodejs.program("conformance"), "prisma8"]


def test_it_conforms(tmp_path):
    assert_conforms(conformance_program(), tmp_path)


def test_its_pool_survives_a_failover_and_a_connection_limit(tmp_path):
    rules = {"too-many-database-connections", "database-failover"}
    scenarios = [each for each in PRODUCTION_SCENARIOS if each.rule in rules]
    assert_conforms(conformance_program(), tmp_path, scenarios=scenarios)


@pytest.mark.parametrize("name", SUITES)
def test_a_suite_passes(name, tmp_path):
    with Cluster.create(tmp_path, node_count=1) as cluster, Postgres() as server:
        cluster.start()
        assert_node_tests_pass(name, cluster, server, TEST_PRISMA_8=CONNECT)


def test_the_guides_example_has_the_right_types_and_makes_a_transfer(tmp_path):
    nodejs.build()
    (tmp_path / "node_modules").mkdir()
    (tmp_path / "node_modules/tallymq").symlink_to(nodejs.PACKAGE)
    for name in ("@prisma", "@types"):
        (tmp_path / "node_modules" / name).symlink_to(PROJECT / "node_modules" / name)
    for name in ("package.json", "contract.ts"):
        shutil.copy(PROJECT / name, tmp_path)
    example = block_with("prisma8Adapter").replace("new Tally({", 'new Tally({ mode: "test",')
    (tmp_path / "bank.ts").write_text(BANK_IMPORTS + example + BANK_RUN, "utf-8")
    compile_typescript(tmp_path, "bank.ts")
    with Postgres() as server, server.connect() as db:
        db.execute((toolchains.EXAMPLES / "accounts.sql").read_text("utf-8"))
        toolchains.run(tmp_path, "node", "bank.js", DATABASE_URL=server.url)
        assert db.execute("SELECT balance FROM account ORDER BY id DESC").fetchall() == [(900,), (1100,)]


def run_schema_command(command, server, folder):
    return json.loads(toolchains.run(folder, "node", str(PROJECT / "schema.ts"), server.url, command))


def test_an_update_drops_the_tables_beside_the_models_only_with_consent(tmp_path):
    with Postgres() as server, server.connect() as db:
        for statement in schema.statements("postgresql"):
            db.execute(statement)
        before = db.execute(OUR_RELATIONS).fetchall()
        assert run_schema_command("init", server, tmp_path)["ok"]
        assert run_schema_command("verify", server, tmp_path)["ok"]
        assert not run_schema_command("verify strictly", server, tmp_path)["ok"]
        update = run_schema_command("update", server, tmp_path)
        assert set(update["questions"]) == {f"public.{name}" for name in schema.table_names()}
        assert db.execute(OUR_RELATIONS).fetchall() == before

        assert run_schema_command("update with consent", server, tmp_path)["ok"]
        assert db.execute(OUR_RELATIONS).fetchall() == []


def test_no_schema_command_sees_the_tables_in_their_own_schema(tmp_path):
    with Postgres() as server, server.connect() as db:
        db.execute(OWN_SCHEMA)
        migrate = [sys.executable, "-m", "tallymq.cli", "migrate", "--apply", f"{server.url}&schema=tallymq"]
        subprocess.run(migrate, timeout=120, check=True)
        before = db.execute(OUR_RELATIONS).fetchall()
        for command in ("init", "verify strictly", "update", "update with consent"):
            assert run_schema_command(command, server, tmp_path) == {"ok": True, "questions": []}
        assert db.execute(OUR_RELATIONS).fetchall() == before
