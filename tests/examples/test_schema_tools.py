"""With the settings of docs/tables.md, Drizzle and Prisma change a model's table and keep the client's tables.

Prisma 6 runs its schema engine as WebAssembly. Prisma 7 would download a binary from outside npm.
"""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tallymq.databases import schema
from tests.examples.own_schema import OUR_RELATIONS, OWN_SCHEMA, PAGE
from tests.support import toolchains
from tests.support.servers import Postgres

TOOLS = Path(__file__).parent / "schema_tools"
SETTINGS = dict(re.findall(r"`(\w+)\.config\.ts`[^`]*```ts\n(.*?)```", PAGE, re.DOTALL))
SEQUENCES = "".join(f'export const {name} = pgSequence("{name}");' for name in re.findall(r"tallymq_\w+_seq", PAGE))
PUSH = {"drizzle": ("node_modules/.bin/drizzle-kit", "push"), "prisma": ("node_modules/.bin/prisma", "db", "push")}
FILES = {
    "drizzle.config.ts": """export default {
        dialect: "postgresql", schema: "schema.ts", dbCredentials: { url: process.env.DATABASE_URL }, SETTINGS };""",
    "schema.ts": """import { pgSequence, pgTable, text } from "drizzle-orm/pg-core";
        export const account = pgTable("account", { id: text().primaryKey(), name: text() }); SEQUENCES""",
    "prisma.config.ts": """import { PrismaPg } from "@prisma/adapter-pg";
        import pg from "pg";
        // This adapter cannot read the catalog's types char, name and name[], so present them as text.
        const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, allowExitOnIdle: true });
        pool.on("connect", (client) => client.connection.prependListener("rowDescription", ({ fields }) => {
            for (const it of fields) it.dataTypeID = { 18: 25, 19: 25, 1003: 1009 }[it.dataTypeID] ?? it.dataTypeID;
        }));
        const settings = { SETTINGS };
        export default { ...settings, experimental: { ...settings.experimental, adapter: true }, engine: "js",
            adapter: async () => new PrismaPg(pool) };""",
    "schema.prisma": """datasource db {
            provider = "postgresql"
            url = env("DATABASE_URL")
        }
        model account {
            id String @id
            name String?
        }""",
}


def test_the_settings_for_prisma_name_every_table():
    (names,) = re.findall(r'external: "(.*)"', SETTINGS["prisma"])
    assert {f"tallymq_{name}" for name in names.split()} == set(schema.table_names())


@pytest.mark.needs_postgres
def test_a_role_with_its_own_search_path_finds_the_tables_in_their_own_schema(postgres, bare_cli):
    with postgres.connect() as db:
        db.execute("CREATE SCHEMA shop; ALTER ROLE bank SET search_path = shop, public")
    with postgres.connect() as db:
        db.execute(OWN_SCHEMA)
    assert bare_cli("migrate", "--apply", f"{postgres.url}&schema=tallymq").code == 0
    assert bare_cli("migrate", "--apply", postgres.url, "-o", "json").data == []
    with postgres.connect() as db:
        assert db.execute("SHOW search_path").fetchall() == [("shop, public, tallymq",)]


@pytest.mark.soak
@pytest.mark.needs_npm
@pytest.mark.needs_postgres
@pytest.mark.parametrize("tool", PUSH)
def test_a_push_keeps_the_tables_only_with_the_settings_or_in_their_own_schema(tool, tmp_path):
    toolchains.install_npm(TOOLS)
    (tmp_path / "node_modules").symlink_to(TOOLS / "node_modules")

    def push(settings="", sequences=""):
        for name, text in FILES.items():
            (tmp_path / name).write_text(text.replace("SETTINGS", settings).replace("SEQUENCES", sequences), "utf-8")
        said = toolchains.run(tmp_path, "node", *PUSH[tool], DATABASE_URL=server.url, **toolchains.OFFLINE_PRISMA)
        assert re.search("Changes applied|No changes|in sync", said)  # drizzle-kit exits with 0 after an error.

    with Postgres() as server, server.connect() as db:
        for sql in (*schema.statements("postgresql"), "CREATE TABLE account (id text PRIMARY KEY)"):
            db.execute(sql)
        before = db.execute(OUR_RELATIONS).fetchall()
        push(SETTINGS[tool], SEQUENCES)
        assert db.execute("SELECT name FROM account").fetchall() == []
        assert db.execute(OUR_RELATIONS).fetchall() == before
        push()
        assert db.execute(OUR_RELATIONS).fetchall() == []

        db.execute(OWN_SCHEMA)
        for url in (f"{server.url}&schema=tallymq", server.url):  # The second finds the tables of the first.
            subprocess.run([sys.executable, "-m", "tallymq.cli", "migrate", "--apply", url], timeout=120, check=True)
        push()
        assert db.execute(OUR_RELATIONS).fetchall() == before
