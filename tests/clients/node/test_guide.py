"""A project outside the checkout installs the packed package, and runs the code of docs/guides/node.md."""

import json
import os
import signal
import subprocess

import pytest

from tallymq import Decline, Step, Tally
from tests.clients.node.guide import block_with, compile_typescript
from tests.support import nodejs, toolchains
from tests.support.nodes import Cluster
from tests.support.programs import program_path
from tests.support.servers import Postgres
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = [pytest.mark.needs_npm, pytest.mark.needs_postgres]

PUBLIC_VALUES = (
    "Decline Postpone Reject RetryLater Tally TallyError drizzleAdapter knexAdapter kyselyAdapter mysql2Adapter"
    " noDatabase pgAdapter prisma8Adapter prismaAdapter sequelizeAdapter typeormAdapter"
)
# Sixteen callers want 1,600 of lilei's 1,000.
CALLERS = """
const event = { from: "lilei", to: "hanmeimei", amount: 100 };
const results = await Promise.allSettled(Array.from({ length: 16 }, () => handler(event)));
await pay("nobody", "hanmeimei", 100).then(() => process.exit(1), () => {});
await pay("hanmeimei", "lilei", -100).then(() => process.exit(1), () => {});
while ((await db.select().from(account).where(gte(account.balance, 2000))).length === 0);
await tally.close();
await db.$client.end();
console.log(results.filter(({ status }) => status === "fulfilled").length);
"""
COMMONJS = """
import tallymq = require("tallymq");
void import("tallymq").then(({ Reject }) => console.log(Reject === tallymq.Reject, ...Object.keys(tallymq).sort()));
"""
PINO = "const log = console;\n"
NESTJS_IMPORTS = """
import { Injectable, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { Test } from "@nestjs/testing";
import { ClsPluginTransactional, TransactionHost } from "@nestjs-cls/transactional";
import { TransactionalAdapterTypeOrm } from "@nestjs-cls/transactional-adapter-typeorm";
import { ClsModule } from "nestjs-cls";
import { Tally, typeormAdapter } from "tallymq";
import { DataSource, type EntityManager } from "typeorm";
"""
NESTJS_APPLICATION = """
const useFactory = () => new DataSource({ type: "postgres", url: process.env.DATABASE_URL }).initialize();
@Module({ providers: [{ provide: DataSource, useFactory }], exports: [DataSource] })
class Database {
  constructor(private readonly source: DataSource) {}
  onApplicationShutdown = () => this.source.destroy();
}
const adapter = new TransactionalAdapterTypeOrm({ dataSourceToken: DataSource });
const cls = ClsModule.forRoot({ plugins: [new ClsPluginTransactional({ adapter })] });
@Module({ imports: [messaging, { module: Database, global: true }, cls], providers: [Transfers] })
class AppModule {}

async function test() {
  STUB
  await app.init();
  await app.close();
}
async function serve() {
  const app = await NestFactory.createApplicationContext(AppModule);
  app.enableShutdownHooks();
}
void test().then(serve);
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    nodejs.build()
    # Its script would build the package again, under the other tests.
    packed = toolchains.run(nodejs.PACKAGE, "npm", "pack", "--ignore-scripts", f"--pack-destination={folder}").strip()
    pinned = json.loads((nodejs.PACKAGE / "package.json").read_text("utf-8"))["devDependencies"]
    names = ("drizzle-orm", "pg", "@types/pg", "@types/node", "@opentelemetry/api", "@opentelemetry/core")
    others = [f"{name}@{pinned[name]}" for name in names]
    (folder / "package.json").write_text("{}", "utf-8")
    quick = ("--prefer-offline", "--ignore-scripts", "--no-audit", "--no-fund")
    toolchains.run(folder, "npm", "install", *quick, f"./{packed}", *others)

    bank = block_with("drizzleAdapter")
    participant = block_with("sagaParticipant")
    testing = block_with("tally.testing()")
    # The application's tests must pass with everything that the guide adds to it.
    settings = block_with("tokenFile") + block_with("logger:")
    in_test_mode = PINO + bank.replace("new Tally({", f'new Tally({{ mode: "test", {settings}') + participant
    sources = {
        "bank.mts": bank + block_with("tally.flush()") + CALLERS,
        "testing.mts": f'import assert from "node:assert";\n{in_test_mode}{testing}await db.$client.end();\n',
        "participant.mts": bank + participant,
        "required.cts": COMMONJS,
    }
    for name, text in sources.items():
        (folder / name).write_text(text, "utf-8")
    compile_typescript(folder, *sources)
    return folder


def test_the_bank_is_exact_with_concurrent_callers_and_can_be_tested_without_a_node(project, tmp_path):
    balances = "SELECT balance FROM account ORDER BY id DESC"
    with Postgres() as server, server.connect() as db:
        db.execute((toolchains.EXAMPLES / "accounts.sql").read_text("utf-8"))
        # The example must not depend on it.
        db.execute("ALTER TABLE account DROP CONSTRAINT account_balance_check")
        with Cluster.create(tmp_path, node_count=1) as cluster:
            cluster.start()
            paid = toolchains.run(
                project, "node", "bank.mjs", DATABASE_URL=server.url, TALLYMQ_SERVER=cluster.addresses
            )
        assert (int(paid), db.execute(balances).fetchall()) == (10, [(0,), (2000,)])

        db.execute("UPDATE account SET balance = 1000")
        toolchains.run(project, "node", "testing.mjs", DATABASE_URL=server.url)
        assert db.execute(balances).fetchall() == [(900,), (1100,)]


def charge_fee(message, _db):
    if message.json()["amount"] < 10:
        raise Decline("too small")


def test_the_participant_credits_declines_and_compensates(project, cluster):
    ended = {}
    with Postgres() as server, server.connect() as db, Tally(cluster.url, service="shop", database=server.url) as tally:
        db.execute((toolchains.EXAMPLES / "accounts.sql").read_text("utf-8"))
        for topic in ("credits", "credits.undo", "fees"):
            cluster.create_topic(topic)
        steps = [Step("credits", group="bank", compensate="credits.undo"), Step("fees", group="shop")]
        transfer = tally.saga("transfer", steps)
        transfer.on_done(lambda saga, _db: ended.update({saga.id: saga.results[0]}))
        transfer.on_failed(lambda saga, _db: ended.update({saga.id: saga.reason}))
        tally.consumer("fees")(charge_fee)
        tally.migrate()
        tally.start()
        for payee, amount in (("lilei", 100), ("nobody", 100), ("hanmeimei", 7)):
            with tally.transaction(db) as tx:
                transfer.start(tx, {"to": payee, "amount": amount}, id=payee)
        environment = os.environ | {"DATABASE_URL": server.url, "TALLYMQ_SERVER": cluster.addresses}
        with subprocess.Popen([program_path("node"), project / "participant.mjs"], env=environment) as program:
            try:
                wait_for("the sagas to end", lambda: len(ended) == 3)
            finally:
                program.kill()
        assert ended == {"lilei": {"credited": 100}, "nobody": "account closed", "hanmeimei": "too small"}
        assert db.execute("SELECT balance FROM account ORDER BY id DESC").fetchall() == [(1100,), (1000,)]


def test_both_module_systems_get_one_copy_with_the_public_names(project):
    assert toolchains.run(project, "node", "required.cjs").split() == ["true", *PUBLIC_VALUES.split()]


@pytest.mark.soak
def test_the_nestjs_application_passes_its_test_handles_a_message_and_stops(tmp_path):
    nodejs.build()
    folder = tmp_path / "application"
    folder.mkdir()
    # A package can import itself by name, and this one has NestJS installed.
    for name in ("package.json", "dist", "node_modules"):
        (folder / name).symlink_to(nodejs.PACKAGE / name)
    rest = NESTJS_APPLICATION.replace("STUB", block_with("overrideProvider"))
    (folder / "app.ts").write_text(NESTJS_IMPORTS + block_with("TallyModule") + rest, "utf-8")
    compile_typescript(folder, "--experimentalDecorators", "--emitDecoratorMetadata", "app.ts")
    with Cluster.create(tmp_path, node_count=1) as cluster, Postgres() as server, server.connect() as db:
        cluster.start()
        cluster.create_topic("transfers")
        db.execute((toolchains.EXAMPLES / "accounts.sql").read_text("utf-8"))
        with Tally(cluster.url, timeout_s=DEADLINE_S) as tally:
            tally.publish("transfers", {"to": "lilei", "amount": 100})
        environment = os.environ | {"DATABASE_URL": server.url, "TALLYMQ_SERVER": cluster.addresses}
        with subprocess.Popen([program_path("node"), folder / "app.js"], env=environment) as program:
            try:
                wait_for("the credit", lambda: db.execute("SELECT 1 FROM account WHERE balance = 1100").fetchall())
                program.terminate()
                # Nest repeats the signal after its hooks.
                assert program.wait(DEADLINE_S) == -signal.SIGTERM
            finally:
                program.kill()
