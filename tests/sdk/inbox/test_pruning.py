"""Old inbox rows are deleted, and nothing is applied twice because of that."""

import asyncio
import itertools
import json
import logging
import re
import sqlite3
import time
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from tallymq import AsyncTally, ConfigurationError, Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._inbox.horizon import REASON
from tallymq._inbox.sql import pruning
from tallymq._pruning import upkeep
from tallymq.databases import schema
from tallymq.proto.headers import RELAYED_HEADER, content_hash
from tallymq.proto.messaging_pb2 import Record
from tests.support.sdk import adapters
from tests.support.sdk.banks import ask
from tests.support.sdk.inbox import on_a_node, on_both
from tests.support.waiting import until, wait_for

pytestmark = [pytest.mark.usefixtures("no_waiting"), pytest.mark.sample(1, rest="long")]


def dead(receiver):
    return {each.message.json(): each.reason for each in receiver.admin.list_dead_letters(receiver.name, receiver.name)}


@pytest.mark.long
@on_both
@pytest.mark.parametrize("options", [{}, {"group_commit": 10}])
def test_a_replay_from_before_the_pruned_point_is_reported_and_not_applied_twice(receiver, options, caplog):
    receiver.create(2).send(1, 2, 3)
    receiver.consume()
    receiver.prune_until([])
    receiver.send(4)
    receiver.reset()
    receiver.consume(**options)
    assert (receiver.effects(), dead(receiver)) == ([1, 2, 3, 4], dict.fromkeys([1, 2, 3], REASON))
    assert "from before its inbox was pruned" in caplog.text


def test_a_recreated_group_applies_nothing_twice_unless_an_operator_redrives(receiver):
    first, _ = receiver.create().send(1, 2)
    receiver.consume()
    receiver.prune_until([])
    receiver.admin.delete_group(receiver.name)
    receiver.consume()
    assert receiver.effects() == [1, 2]
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name, message_id=first)
    receiver.consume()
    assert receiver.effects() == [1, 1, 2]


@on_both
def test_a_redrive_of_all_dead_letters_passes_over_those_that_may_have_been_applied(receiver):
    receiver.create().send(1)
    receiver.consume()
    receiver.prune_until([])
    receiver.reset()
    receiver.rejected = {2}
    receiver.send(2)
    receiver.consume()
    receiver.rejected = set()
    redrive = partial(receiver.admin.redrive_dead_letters, receiver.name, receiver.name)
    assert (redrive(dry_run=True), redrive(reason="ed", dry_run=True), redrive()) == (1, 1, 1)
    receiver.consume()
    assert (receiver.effects(), dead(receiver)) == ([1, 2], {1: REASON})
    assert redrive(reason="inbox pruned", dry_run=True) == 1
    assert receiver.admin.delete_dead_letters(receiver.name, receiver.name) == 1


@pytest.mark.long
@on_both
def test_a_dead_letter_holds_the_horizon_back_so_that_a_reset_applies_it(receiver, caplog):
    receiver.rejected = {2}
    receiver.create(2).send(1)
    receiver.consume()
    let_time_pass(0.005)
    _, later = receiver.send(2, 3)
    receiver.consume()
    let_time_pass(0.005)
    receiver.admin.prune_inbox(receiver.inbox, keep="1ms")
    assert (receiver.rows(), "Dead letters hold back" in caplog.text) == ({later}, True)
    receiver.rejected = set()
    receiver.reset()
    receiver.consume()
    assert (receiver.effects(), dead(receiver)) == ([1, 2, 3], {1: REASON})
    receiver.prune_until([])


def send_from_an_outbox(receiver):
    number = "0" * 16 + content_hash(receiver.name, Record(key=b"k1", body=b"1"))
    return receiver.send(1, headers={RELAYED_HEADER: number})


def let_time_pass(seconds):
    later = time.time() + seconds
    wait_for("a later time", lambda: time.time() > later, pause_s=0.005)


@pytest.mark.parametrize("copy", ["outbox", "repair"])
def test_a_later_copy_that_the_inbox_skipped_does_not_seem_lost_or_new_after_pruning(receiver, copy):
    (first,) = send_from_an_outbox(receiver.create())
    receiver.consume()
    let_time_pass(0.01)
    between = time.time()
    let_time_pass(0.01)
    if copy == "outbox":
        send_from_an_outbox(receiver)
    else:
        receiver.execute("UPDATE tallymq_inbox SET consumer_group = 'hidden'")
        assert receiver.reconcile(repair=True).repaired == 1
        receiver.execute("UPDATE tallymq_inbox SET consumer_group = ?", receiver.name)
    receiver.consume()
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(schema.CLOCK_MS, "sqlite", str(round(between * 1000)))
        receiver.admin.prune_inbox(receiver.inbox, keep="1ms")
    assert (first in receiver.rows(), receiver.reconcile().lost) == (copy == "repair", 0)
    receiver.reset()
    receiver.consume()
    assert receiver.effects() == [1]


def test_a_second_copy_in_an_old_backlog_keeps_the_row_of_the_first(receiver, monkeypatch):
    send_from_an_outbox(receiver.create())
    receiver.consume()
    let_time_pass(0.01)
    send_from_an_outbox(receiver)
    two_hours_ms = 7_200_000
    receiver.broker.advance(two_hours_ms / 1000)
    monkeypatch.setitem(schema.CLOCK_MS, "sqlite", f"{schema.CLOCK_MS['sqlite']} + {two_hours_ms}")
    receiver.admin.prune_inbox(receiver.inbox, keep="1h")
    receiver.consume()
    assert (receiver.effects(), dead(receiver)) == ([1], {})


def test_reapply_works_once_before_the_pruned_point(receiver):
    receiver.create().send(1)
    receiver.consume()
    receiver.prune_until([])
    receiver.reset(reapply=True)
    receiver.consume()
    receiver.prune_until([])
    receiver.reset()
    receiver.consume()
    assert (receiver.effects(), dead(receiver)) == ([1, 1], {1: REASON})


def test_a_recreated_topic_is_applied_although_its_offsets_were_pruned(receiver):
    receiver.create().send(1, 2)
    receiver.consume()
    receiver.prune_until([])
    receiver.send(3, 4)
    receiver.consume()
    receiver.admin.delete_topic(receiver.name)
    receiver.create().send(5)
    receiver.consume()
    assert receiver.effects() == [1, 2, 3, 4, 5]
    receiver.prune_until([])


def test_an_old_backlog_and_the_rows_of_unfinished_messages_are_left_alone(receiver):
    receiver.create().send(1)
    receiver.consume()
    let_time_pass(0.005)
    (unacknowledged,) = receiver.send(2)
    receiver.consume()
    receiver.admin.reset_group(receiver.name, receiver.name, offset=1)
    receiver.send(3)
    receiver.prune_until([unacknowledged])
    receiver.consume()
    assert (receiver.effects(), dead(receiver)) == ([1, 2, 3], {})


@pytest.mark.parametrize("is_redriven_first", [False, True])
def test_the_row_of_a_dead_letter_is_kept_for_its_redrive(receiver, is_redriven_first):
    applied, _ = receiver.create().send(1, 2)
    receiver.consume()
    receiver.reset()
    for message in receiver.tally.receive(receiver.name, group=receiver.name, limit=2):
        message.reject("its acknowledgements were lost") if message.id == applied else message.ack()
    receiver.wait()
    if not is_redriven_first:
        receiver.expire()
        receiver.prune_until([applied])
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name)
    receiver.prune_until([applied])
    receiver.consume()
    assert receiver.effects() == [1, 2]


def test_only_old_rows_of_the_named_group_and_topic_go_in_pages(receiver, monkeypatch):
    monkeypatch.setattr(pruning, "WALKED_MAX", 700)
    (young,) = receiver.create().send(1)
    receiver.consume()
    numbers = "WITH RECURSIVE s(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 1500)"
    insert = f"{numbers} INSERT INTO tallymq_inbox SELECT ?, printf(?, n), ?, 0, n + 5, 1 FROM s"
    for group, form, topic in (
        (receiver.name, "a%031d", receiver.name),
        (receiver.name, "b%031d", "other"),
        ("gone", "c%031d", receiver.name),
    ):
        receiver.execute(insert, group, form, topic)
    planned = receiver.admin.prune_inbox(receiver.inbox, keep="1h", dry_run=True)
    assert (len(receiver.rows()), ask(receiver.path, "SELECT * FROM tallymq_pruned")) == (4_501, [])
    for done in (planned, receiver.admin.prune_inbox(receiver.inbox, keep="1h")):
        assert [(each.group, each.deleted, bool(each.skipped)) for each in done] == [
            ("gone", 0, True),
            (receiver.name, 1_500, False),
        ]
    assert {each[0] for each in receiver.rows() - {young}} == {"b", "c"}
    assert young in receiver.rows()


@pytest.mark.parametrize(("ending", "kept"), [("", 2), (" AND topic = 'transfers'", 3)], ids=["group", "topic"])
def test_the_guides_statements_remove_a_deleted_group_or_topic_from_every_table(path, ending, kept):
    guide = (Path(__file__).parents[3] / "docs" / "guides" / "inbox.md").read_text()
    blocks = dict(re.findall(r"```sql\n-- (.*?)\n(.*?)```", guide, re.DOTALL))
    places = [("bank-a", "other"), ("bank-a", "transfers"), ("bank-b", "other"), ("bank-b", "transfers")]
    with closing(sqlite3.connect(path)) as db:
        columns = {name: [row[1] for row in db.execute(f"PRAGMA table_info({name})")] for name in schema.table_names()}
        tables = [name for name in columns if "consumer_group" in columns[name]]
        for table, (number, (group, topic)) in itertools.product(tables, enumerate(places)):
            row = dict.fromkeys(columns[table], number) | {"consumer_group": group, "topic": topic}
            db.execute(f"INSERT INTO {table} VALUES ({', '.join('?' * len(row))})", [*row.values()])
        db.executescript(blocks["a group"].replace(";", f"{ending};"))
        for sql in (blocks["the names"], *(f"SELECT consumer_group, topic FROM {table}" for table in tables)):
            assert sorted(db.execute(sql)) == places[:kept], sql


def test_one_process_prunes_at_a_time_and_a_dead_one_is_replaced(receiver):
    ids = receiver.create().send(1)
    receiver.consume()

    def take(owner, every_ms=0):
        with closing(sqlite3.connect(receiver.path, isolation_level=None)) as connection:
            steps = pruning.take_lease("sqlite", receiver.name, receiver.name, owner, every_ms)
            return drive(adapter_of(connection), connection, steps)

    assert (take("first"), take("second"), take("first")) == (True, False, True)
    (done,) = receiver.admin.prune_inbox(receiver.inbox, keep="1ms")
    assert (done.skipped, receiver.rows()) == ("another process is pruning it", set(ids))
    receiver.execute("UPDATE tallymq_pruner SET until_ms = 1")
    receiver.prune_until([])
    assert not take("second", every_ms=3_600_000)


def test_the_tables_are_needed_only_for_pruning(receiver):
    receiver.create().send(1)
    receiver.execute("DROP TABLE tallymq_pruned")
    receiver.consume()
    assert (receiver.effects(), receiver.reconcile().lost) == ([1], 0)
    with pytest.raises(ConfigurationError, match=r"inbox_keep=.*tallymq_pruned.*tallymq migrate"):
        receiver.consume(inbox_keep="30d")


@pytest.mark.parametrize("keep", ["59s", "soon", 30])
def test_a_bad_time_to_keep_is_named(keep, monkeypatch):
    monkeypatch.undo()
    with pytest.raises(ConfigurationError, match=r"inbox_keep|soon"):
        Tally("memory://", inbox_keep=keep)


def test_a_client_warns_once_about_a_large_inbox_that_nothing_prunes(receiver, monkeypatch, caplog):
    for name, value in {"LARGE_ROWS": 2, "FIRST_LOOK_S": 0, "LOOK_S": 0.01}.items():
        monkeypatch.setattr(upkeep, name, value)
    receiver.create().send(1, 2, 3)
    with caplog.at_level(logging.WARNING, "tallymq"), receiver.running():
        wait_for("the warning", lambda: "inbox_keep=" in caplog.text)
        receiver.send(4)
        receiver.wait()
    assert (caplog.text.count("inbox_keep="), len(receiver.rows())) == (1, 4)


def on(server, *names):
    marks = [pytest.mark.long, getattr(pytest.mark, f"needs_{server}")]
    return [pytest.param(server, name, marks=marks) for name in names]


@pytest.mark.parametrize(
    ("server", "name"),
    [
        ("", "sqlite3"),
        ("", "sqlalchemy-asyncsession-aiosqlite"),
        *on("postgres", "psycopg", "asyncpg-pool", "sqlalchemy-session-psycopg2"),
        *on("mariadb", "pymysql", "aiomysql-pool"),
    ],
)
async def test_a_client_prunes_by_itself_with_every_database(
    request, memory_broker, tmp_path, monkeypatch, server, name
):
    monkeypatch.setattr(upkeep, "PASS_MS_MIN", 50)
    make = {"postgres": adapters.postgres_bank, "mariadb": adapters.mariadb_bank}.get(server, adapters.sqlite_bank)
    bank = make(request.getfixturevalue(server) if server else tmp_path / "b.db")
    bank.prepare()
    kit = await adapters.make(name, bank)
    inbox = kit.sessions or kit.where

    async def credit(message, db):
        await kit.run(db, adapters.ADD + "1")

    async with AsyncTally(memory_broker.url, inbox=inbox, inbox_keep="1ms") as tally:
        handler = credit if kit.is_async else lambda message, db: kit.run(db, adapters.ADD + "1")
        tally.consumer("transfers", group="bank-b")(handler)
        await tally.publish("transfers", 1)
        await tally.start()
        rows = "SELECT 1 FROM tallymq_inbox WHERE consumer_group = 'bank-b'"
        # Connecting would block the loop, on which an async pruner runs.
        await asyncio.to_thread(wait_for, "pruning", lambda: bank.balance() == 1_001 and not bank.ask(rows))
        found = await tally.admin.reconcile("bank-b", "transfers", inbox=inbox)
        assert (found.lost, [each.reason for each in found.unchecked]) == (0, ["pruned"])
        await tally.admin.reset_group("bank-b", "transfers", to="earliest")
        await until(lambda: memory_broker.dead_letters("transfers", "bank-b"))
    await kit.close()
    assert bank.balance() == 1_001
    with closing(bank.connect()) as connection:
        steps = pruning.is_large(bank.dialect, 1_000)
        assert not drive(adapter_of(connection), connection, steps)


@pytest.mark.long
@pytest.mark.needs_postgres
def test_a_role_with_few_rights_skips_duplicates_and_never_takes_pruned_rows_for_lost(postgres, memory_broker, caplog):
    bank = adapters.postgres_bank(postgres)
    bank.prepare()
    url = bank.url().replace("bank@", "clerk@")
    with closing(postgres.connect()) as server, Tally(memory_broker.url, inbox=url) as tally:
        server.execute("CREATE ROLE clerk LOGIN")
        server.execute("GRANT SELECT, INSERT ON tallymq_inbox TO clerk")
        tally.consumer("transfers", group="bank-b", concurrency=1)(lambda message, db: None)
        tally.publish("transfers", 1)
        tally.start()
        memory_broker.wait_until_idle(60)
        server.execute("UPDATE tallymq_inbox SET created_ms = 1")
        tally.admin.reset_group("bank-b", "transfers", to="earliest")
        memory_broker.wait_until_idle(60)
        assert ("grant UPDATE" in caplog.text, memory_broker.dead_letters("transfers", "bank-b")) == (True, [])
        server.execute("INSERT INTO tallymq_pruned VALUES ('bank-b', 'transfers', 0, 1, 0)")
        with pytest.raises(ConfigurationError, match="may not read tallymq_pruned"):
            tally.admin.reconcile("bank-b", "transfers", inbox=url, repair=True)


@on_a_node
def test_the_command_prunes_and_hides_the_password(receiver, cluster, bare_cli, monkeypatch):
    monkeypatch.setattr("tallymq.cli.progress.FIRST_LINE_S", 0)
    monkeypatch.setattr("tallymq.cli.progress.NEXT_LINE_S", 0)
    receiver.create().send(1, 2)
    receiver.consume()

    def prune(*words):
        return bare_cli("--server", cluster.url.removeprefix("tally://"), "inbox", "prune", "--keep", "1ms", *words)

    wait_for("old rows", lambda: json.loads(prune(receiver.inbox, "--dry-run", "-o", "json").out)[0]["deleted"] == 2)
    assert len(receiver.rows()) == 2
    pruned = prune(receiver.inbox)
    assert pruned.out.splitlines()[1].split()[:3] == [receiver.name, receiver.name, "2"]
    assert "Pruning the rows: 2 done." in pruned.err
    assert receiver.rows() == set()
    assert prune(receiver.inbox, "--group", "nobody").code == 3
    refused = prune("postgresql://bank:se/cret@localhost/bank")
    assert (refused.code, "cret" in refused.err) == (2, False)
