"""A trace tells a message's state and each group's, and claims nothing that the stored data cannot prove."""

import asyncio
import json
import shlex
from datetime import datetime, timedelta

import pytest

from tallymq import ConfigurationError, Decision, Tally, exceptions
from tallymq._db.access import opened
from tallymq._db.steps import Statement, begin
from tallymq._shared.message_search.search import END, Query, Search
from tallymq.databases import schema
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic import trace
from tallymq.proto.messaging_pb2 import Record
from tallymq.txn.queries import stored
from tests.support.sdk.inbox import on_a_node
from tests.support.waiting import wait_for


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(trace, "ROWS_MAX", 1)
    monkeypatch.setattr(trace, "BATCHES_MAX", 2)
    monkeypatch.setattr(stored, "PAGE", 2)


@pytest.fixture
def shop(receiver):
    with Tally(receiver.url, group="shop") as tally:
        tally.check(receiver.name)(lambda half: Decision.UNKNOWN)
        yield tally


def states(receiver, key, **options):
    return {each.message_id: each.state for each in receiver.admin.trace_message(key, **options).messages}


def delivery(receiver, key, **options):
    (message,) = receiver.admin.trace_message(key, group=receiver.name, **options).messages
    (found,) = message.groups
    return found


def commands(receiver, key, **options):
    return [each.command.removeprefix("tallymq ") for each in receiver.admin.trace_message(key, **options).advice]


def stages(receiver, *keys):
    return [delivery(receiver, each).state for each in keys]


def test_a_message_is_found_in_every_state_by_its_key_and_by_its_id(receiver, shop):
    (visible,) = receiver.create(2, order="key").send(1)
    receiver.send(10, 11, 12)
    undone, doubt = (shop.prepare(receiver.name, 1, key="k1") for _ in range(2))
    undone.rollback()
    (held,), (delayed, cancelled) = receiver.send(1), receiver.send(1, 1, delay=timedelta(hours=1))
    receiver.tally.cancel(cancelled)
    expected = {visible: "visible", undone.id: "rolled_back", doubt.id: "in_doubt", held: "held", delayed: "delayed"}
    assert states(receiver, "k1") == expected
    for identity, state in (expected | {cancelled: "cancelled"}).items():
        assert states(receiver, identity.upper()) == {identity: state}
    commands = [each.command for each in receiver.admin.trace_message(doubt.id).advice]
    assert f"tallymq relay DATABASE_URL --group {shop.settings.group}" in commands
    doubt.commit()
    receiver.broker.advance(2 * 3_600)
    assert states(receiver, "k1") == dict.fromkeys((visible, doubt.id, held, delayed), "visible")
    assert states(receiver, doubt.id) == {doubt.id: "visible"}


def test_search_keys_and_rocketmq_ids_match_exactly(receiver):
    logged = "7F00000100002A9F18B4AAC25E6F0001"
    (sent,) = receiver.create().send(1, keys=["order-17"], headers={"rocketmq-message-id": logged})
    assert states(receiver, logged) == states(receiver, "order-17") == {sent: "visible"}
    assert states(receiver, "order-1") == {}
    assert "offsetMsgId" in receiver.admin.trace_message(logged[:16] + "0" * 16).advice[0].reason


def test_a_retried_message_keeps_its_last_error_and_blocks_its_key(receiver):
    first, second = receiver.create(order="key").send(1, 1)
    with receiver.tally.receive(receiver.name, group=receiver.name) as messages:
        next(messages).nack(delay="1m", reason="x" * 900)
        wait_for("the failure", lambda: delivery(receiver, first).error)
        found = delivery(receiver, first)
        assert (found.state, found.attempts, found.error) == ("retrying", 1, "x" * 200)
        assert delivery(receiver, second).detail == "waits for another message of its key"
        receiver.broker.advance(61)
        again, found = next(messages), delivery(receiver, first)
        assert (found.state, found.attempts, found.error) == ("in_flight", 2, "x" * 200)
        assert commands(receiver, first, inbox=receiver.inbox) == [f"group show {receiver.name}"]
        again.ack()


def test_a_changed_filter_proves_nothing_about_earlier_messages(receiver):
    receiver.create().send(1, tag="a")
    receiver.send(2, tag="b")
    receiver.consume(tags="a")
    assert stages(receiver, "k1", "k2") == ["acknowledged", "passed"]
    assert "a consumer's filter" in delivery(receiver, "k2").detail
    receiver.admin.update_group(receiver.name, topic=receiver.name, tags="b")
    assert stages(receiver, "k1", "k2") == ["passed", "passed"]
    assert [delivery(receiver, key, inbox=receiver.inbox).inbox for key in ("k1", "k2")] == ["applied", "missing"]


def test_only_what_was_never_delivered_counts_as_skipped(receiver):
    receiver.create().send(1)
    receiver.consume(start_at="latest")
    receiver.send(2)
    receiver.consume()
    receiver.send(3)
    assert stages(receiver, "k1", "k2", "k3") == ["skipped", "acknowledged", "waiting"]
    receiver.reset()
    assert "before a reset" in delivery(receiver, "k2").detail
    receiver.reset("latest")
    assert stages(receiver, "k2", "k3") == ["passed", "skipped"]
    receiver.reset(reapply=True)
    assert delivery(receiver, "k2", inbox=receiver.inbox).inbox == "applied_before_replay"
    receiver.consume()
    assert stages(receiver, "k1", "k2", "k3") == ["acknowledged"] * 3
    assert delivery(receiver, "k3", inbox=receiver.inbox).inbox == "applied"


def redriven(receiver, queues=1):
    """Let four messages die, and redrive them a minute later. Return a time between the two."""
    receiver.rejected = {0, 1, 2, 3}
    receiver.create(order="key").send(*range(4))
    receiver.consume()
    died = delivery(receiver, "k3").time
    receiver.broker.advance(60)
    receiver.admin.update_topic(receiver.name, queues=queues)
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name)
    return died + timedelta(seconds=30)


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("queues", [1, 4])
def test_a_redriven_message_has_the_state_of_its_new_offset(receiver, queues):
    between, keys = redriven(receiver, queues), ("k0", "k1", "k2", "k3")
    assert [delivery(receiver, key, until=between).state for key in keys] == ["waiting"] * 4
    receiver.rejected = {0, 1}
    receiver.consume()
    assert stages(receiver, *keys) == ["dead", "dead", "acknowledged", "acknowledged"]
    receiver.admin.delete_dead_letters(receiver.name, receiver.name)
    assert stages(receiver, "k0") == ["passed"]


def test_a_search_that_breaks_off_does_not_take_a_redriven_message_for_acknowledged(receiver):
    redriven(receiver)

    async def call(request, reply_type):
        if isinstance(request, pb.TraceQueueRequest) and request.after:
            raise exceptions.Unavailable("No leader.")
        return await asyncio.to_thread(receiver.admin.call, request, reply_type)

    search = Search(call, exceptions.TallyError, Query("k0"))
    asyncio.run(search.run())
    assert search.messages[0].groups[0].state == pb.DELIVERY_STATE_PASSED
    assert (search.is_complete, search.unchecked) == (False, [f"topic {receiver.name}: No leader."])


def test_the_period_and_the_limit_select_messages(receiver):
    (old,), steps = receiver.create().send(1), []
    between = receiver.admin.trace_message(old).messages[0].time + timedelta(seconds=30)
    receiver.broker.advance(60)
    new = receiver.send(1, 1)
    assert (list(states(receiver, "k1", until=between)), list(states(receiver, "k1", since=between))) == ([old], new)
    assert receiver.admin.trace_message("k1", limit=3, progress=lambda *step: steps.append(step)).is_complete
    assert steps[-1] == (2, 2, 3)
    found = receiver.admin.trace_message("k1", limit=2)
    assert ([each.message_id for each in found.messages], found.is_complete) == (new, False)
    for key, options in (
        ("", {}),
        (7, {}),
        ("k" * 1_025, {}),
        ("k", {"since": between, "until": between - timedelta(1)}),
    ):
        with pytest.raises(ConfigurationError):
            receiver.admin.trace_message(key, **options)


def test_pages_have_each_message_of_a_key_once_from_the_newest_on(receiver):
    receiver.create()
    ids = []
    for pause_s in (0, 3_600, 0, 1, 60):
        receiver.broker.advance(pause_s)
        ids += receiver.send(1, 1, 1)

    async def call(request, reply_type):
        return await asyncio.to_thread(receiver.admin.call, request, reply_type)

    pages, before = [], END
    while before is not None:
        search = Search(call, exceptions.TallyError, Query("k1", limit=4, before=before))
        asyncio.run(search.run())
        assert search.is_complete
        pages.append([each.message_id.hex() for each in search.messages])
        before = search.older
    assert pages == [ids[11:], ids[7:11], ids[3:7], ids[:3]]


@pytest.mark.long
def test_the_newest_messages_of_a_busy_key_are_found_without_reading_the_others(receiver):
    receiver.create()
    for _ in range(60):
        receiver.broker.advance(10)
        newest = receiver.send(1, 1, 1, 1, 1)
    steps = []
    found = receiver.admin.trace_message("k1", limit=2, progress=lambda *step: steps.append(step))
    assert [each.message_id for each in found.messages] == newest[-2:]
    assert steps[-1][2] < 150


def test_the_advice_for_too_many_matches_keeps_the_options(receiver, monkeypatch):
    receiver.create().send(1, 1)
    since = "2020-01-02T03:04:05.678+00:00"
    options = {"topic": receiver.name, "since": datetime.fromisoformat(since), "limit": 1, "inbox": receiver.inbox}
    form = f"message trace k1 --topic {receiver.name} {{}} --inbox DATABASE_URL"
    assert commands(receiver, "k1", **options) == [form.format(f"--since {since} --limit 10")]
    monkeypatch.setattr("tallymq._shared.message_search.advice.LIMIT_MAX", 1)
    assert commands(receiver, "k1", **options) == [form.format("--limit 1 --since TIME --until TIME")]


def test_without_a_match_it_points_to_bodies_and_to_other_unsent_rows(receiver):
    found = receiver.create().admin.trace_message("k1", sent_from=receiver.inbox)
    assert (found.unchecked[0].split(":")[0], found.is_complete, found.advice) == ("message bodies", True, ())
    receiver.execute("INSERT INTO tallymq_messages (topic) VALUES ('t')")
    assert commands(receiver, "k1", sent_from=receiver.inbox) == ["relay status DATABASE_URL"]


def test_a_transaction_without_a_marker_is_reported_as_not_committed(receiver, shop):
    doubt = shop.prepare(receiver.create().name, 1, key="k1")
    assert "has not committed it" in receiver.admin.trace_message("k1", sent_from=receiver.inbox).advice[-1].reason
    doubt.rollback()


def test_a_rejected_message_is_missing_also_before_the_horizon(receiver, no_waiting):
    receiver.rejected = {1}
    receiver.create().send(1, 2)
    receiver.consume()
    receiver.expire()
    receiver.prune_until([])
    assert delivery(receiver, "k1", inbox=receiver.inbox).inbox == "missing"


def test_a_row_is_missing_only_from_the_groups_own_unpruned_inbox(receiver, bank, no_waiting):
    lost, _ = receiver.create().send(1, 2)
    receiver.consume()
    receiver.lose(lost)
    found = receiver.admin.trace_message("k1", inbox=receiver.inbox)
    assert (found.messages[0].groups[0].inbox, found.advice[0].command.split()[1]) == ("missing", "reconcile")
    found = receiver.admin.trace_message("k1", inbox=f"sqlite:///{bank('other')}")
    assert (found.messages[0].groups[0].inbox, len(found.unchecked)) == (None, 1)
    receiver.prune_until([])
    assert receiver.admin.trace_message("k2", inbox=receiver.inbox).messages[0].groups[0].inbox == "pruned"
    receiver.execute("DROP TABLE tallymq_inbox")
    assert "lacks a table" in receiver.admin.trace_message("k1", inbox=receiver.inbox).unchecked[0]


@pytest.mark.parametrize(
    "server",
    [
        "",
        pytest.param("postgres", marks=[pytest.mark.long, pytest.mark.needs_postgres]),
        pytest.param("mariadb", marks=[pytest.mark.long, pytest.mark.needs_mariadb]),
    ],
)
def test_the_databases_add_their_rows(receiver, shop, server, request):
    url = receiver.inbox
    if server:
        running = request.getfixturevalue(server)
        url = running.url if server == "postgres" else f"mysql://root@127.0.0.1:{running.port}/bank"
    key, gone = "größe-1?%", "ab" * 16
    doubt = shop.prepare(receiver.create().name, 1, key=key)
    records = [Record(key=key.encode()), Record(keys=[key]), Record(key=f"{key}7".encode(), body=key.encode())]

    def fill(dialect):
        yield from begin(dialect)
        for sql in schema.statements(dialect):
            yield Statement(sql)
        columns = "producer_group, topic, key_hash, delivery_time_ms, created_ms, message_key, record"
        for each in records:
            values = [each.key, each.SerializeToString()]
            yield Statement(f"INSERT INTO tallymq_outbox ({columns}) VALUES ('shop', 't', 0, 0, 1, ?, ?)", values)
        yield Statement("UPDATE tallymq_outbox SET refusal = 'UNKNOWN_TOPIC' WHERE row_id = 2")
        yield Statement(
            "INSERT INTO tallymq_messages (topic, message_key) VALUES ('t', ?), ('t', ?)", [key, key.title()]
        )
        for headers in ({"tallymq-keys": ["a", key]}, {"tallymq-keys": [f"{key}7"], "note": key}):
            yield Statement("INSERT INTO tallymq_messages (topic, headers) VALUES ('t', ?)", [json.dumps(headers)])
        columns = "source_table, refusal, reason, rejected_ms, message_key"
        yield Statement(f"INSERT INTO tallymq_rejected ({columns}) VALUES ('events', 'BAD', 'why', 1, ?)", [key])
        yield Statement("INSERT INTO tallymq_intake VALUES ('events', 'shop', 1)")
        yield Statement("INSERT INTO tallymq_txn VALUES (?, 1, 1)", [doubt.id])
        yield Statement("INSERT INTO tallymq_inbox VALUES ('g', ?, 't', 0, 0, 1)", [gone])
        yield Statement("COMMIT")

    async def set_up():
        async with opened(url) as database:
            await database.run(fill)

    asyncio.run(set_up())
    found = receiver.admin.trace_message(key, sent_from=url)
    assert found.unchecked == ("table events: Only its relay knows which column holds the key.",)
    assert [(each.table, each.id, each.state, each.error) for each in found.rows] == [
        ("tallymq_messages", "1", "waiting", None),
        ("tallymq_messages", "3", "waiting", None),
        ("tallymq_rejected", "1", "rejected", "BAD: why"),
        ("tallymq_outbox", "1", "waiting", None),
        ("tallymq_outbox", "2", "rejected", "UNKNOWN_TOPIC"),
        ("tallymq_txn", doubt.id, "committed", None),
    ]
    assert [(each.group, each.state) for each in receiver.admin.trace_message(gone, inbox=url).rows] == [
        ("g", "applied")
    ]
    doubt.commit()


@on_a_node
@pytest.mark.long
def test_the_commands_and_the_timeline_agree_and_the_advice_runs(receiver, shop, bare_cli):
    def run(*words):
        return bare_cli("--server", receiver.url.removeprefix("tally://"), *words)

    def timeline():
        return {each.by: each.kind for each in receiver.admin.describe_transaction(half.id).events[-3:]}

    name, receiver.rejected = receiver.create().name, {17}
    half = shop.prepare(name, 17, key="order-17", tag="paid")
    assert f"{half.id} has that key, and is in doubt" in run("message", "find", name, "--key", "order-17").err
    half.commit()
    receiver.consume()
    receiver.admin.create_group("picky")
    receiver.admin.update_group("picky", topic=name, tags="Paid")
    for group, options in (("picky", {}), ("late", {"start_at": "latest"})):
        shop.consumer(name, group=group, **options)(lambda message: None)
    shop.start()
    wait_for("the groups", lambda: timeline() == {name: "dead_letter", "picky": "filtered", "late": "skipped"})
    assert "closed" in run("message", "trace", "order-17").out
    found = run("message", "trace", "order-17", "--inbox", receiver.inbox, "-o", "json").data
    assert {each["state"] for each in found["messages"][0]["groups"]} == {"dead", "filtered", "skipped"}
    for words in (shlex.split(each["command"])[1:] for each in found["advice"]):
        assert run(*words, *["--yes"] * ("redrive" in words)).code == 0
    assert timeline()[name] == "waiting"
    assert run("message", "trace", "order-18").code == 3


@on_a_node
@pytest.mark.long
def test_the_lookups_lead_to_the_trace_and_find_keeps_to_its_queue(receiver, bare_cli):
    def run(*words):
        return bare_cli("--server", receiver.url.removeprefix("tally://"), *words)

    (sent,), (delayed,) = receiver.create(2).send(1), receiver.send(1, delay=timedelta(hours=1))
    find = "message", "find", receiver.name, "--key", "k1"
    assert f"tallymq message trace k1 --topic {receiver.name}" in run(*find).err
    assert f"tallymq message trace {sent}" in run("message", "get", sent).out
    assert "tallymq message trace" in run("transaction", "show", sent).err
    assert "tallymq message trace" in run("message", "get", "ab" * 16).err
    assert sorted(delayed in run(*find, "--queue", queue).err for queue in "01") == [False, True]
