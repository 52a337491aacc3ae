"""Which database has a group's messages, when its consumers use several."""

import asyncio

import pytest
import xxhash

from tallymq.proto import admin_pb2
from tallymq.proto import broker_pb2 as pb
from tallymq.proto.broker_logic import database_rivals, group_claims
from tallymq.service.core.consume import database_claims
from tallymq.service.core.simple import broker
from tests.support.service.running import SECONDS
from tests.support.service.streams import error_of
from tests.support.waiting import until

MINUTE_MS = 60_000


def database(name: str, server: str, dialect: str = "postgresql", instance: str = "") -> pb.InboxDatabase:
    hashes = [xxhash.xxh64_hexdigest(each.encode()) if each else "" for each in (name, server, instance)]
    return pb.InboxDatabase(dialect=dialect, name=name, id=hashes[0] + hashes[1], instance=hashes[2])


def with_heartbeats(own: pb.InboxDatabase, of: pb.InboxDatabase, last_ms: int) -> pb.InboxDatabase:
    """Add the rows of a server that became the primary after those that `own` already has."""
    found = pb.InboxDatabase()
    found.CopyFrom(own)
    row = f"{of.id[:16]} {of.id[16:]}"
    for name in (f"server {row}", f"instance {row} {of.instance}")[: 2 if of.instance else 1]:
        found.servers.add(row=name, first_time_ms=len(own.servers), last_time_ms=last_ms)
    return found


def after(own: pb.InboxDatabase, *former: pb.InboxDatabase) -> pb.InboxDatabase:
    """Return a database with the heartbeats of its former servers, oldest first, and then its own."""
    found = own
    for each in (*former, own):
        found = with_heartbeats(found, each, MINUTE_MS)
    return found


PRODUCTION = database("stock.public", "a")
STAGING = database("stock_staging.public", "a")
NAMESAKE = database("stock.public", "b")
SHOP = database("shop", "a", "mysql")
ORIGINAL = database("shop", "a", "mysql", "first start")
TWIN = database("shop", "a", "mysql", "start of the copy")


class Consumer:
    """Makes a consumer's calls, one step at a time."""

    def __init__(self, node, own: pb.InboxDatabase, topic: str = "orders") -> None:
        self.node = node
        self.database = own
        self.topic = topic
        self.reply = pb.ClaimGroupReply()

    @property
    def id(self) -> str:
        return self.database.id + self.database.instance

    def call(self, *, is_fresh: bool = True, wait_ms: int = 0):
        request = pb.ClaimGroupRequest(
            topic=self.topic,
            consumer_group="stock",
            database=self.database,
            is_fresh=is_fresh,
            token=self.reply.token,
            wait_ms=wait_ms,
        )
        return self.node.simple.ClaimGroup(request, timeout=SECONDS)

    async def must_wait(self, *, is_fresh: bool = True) -> bool:
        self.reply = await self.call(is_fresh=is_fresh)
        return self.reply.must_wait

    async def stop(self) -> None:
        """Cancel a call that waits, as a consumer does when it closes."""
        await self.must_wait()
        (stay,) = [each for each in stays(self.node) if each.database.id == self.id]
        call = self.call(wait_ms=60_000)
        await until(lambda: stay.calls == 1)
        call.cancel()
        await until(lambda: stay.calls == 0)


def claims(node) -> database_claims.DatabaseClaims:
    return node.node.parts.data.consumers.databases


def stays(node) -> list[database_rivals.Stay]:
    return list(claims(node)._claims._groups["stock", "orders"].rivals.stays.values())


async def run_side_by_side(*consumers: Consumer) -> None:
    """Each arrives, hears of the round, confirms its database, and hears the result."""
    for _ in range(4):
        for consumer in consumers:
            await consumer.must_wait()


def change_leader(node) -> None:
    """Lose all that is not stored."""
    claims(node)._claims.clear()


async def move(node, to: Consumer) -> list[str]:
    request = admin_pb2.MoveGroupRequest(group="stock", database=to.id)
    return list((await node.admin.MoveGroup(request, timeout=SECONDS)).topics)


@pytest.fixture
async def instant(instant):
    await instant.admin.PutGroup(admin_pb2.PutGroupRequest(name="stock"), timeout=SECONDS)
    return instant


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(group_claims, "RETURN_MS", 60 * MINUTE_MS)
    monkeypatch.setattr(group_claims, "UNSETTLED_WAIT_MS", MINUTE_MS)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (PRODUCTION, STAGING),
        (database("stock", "a", "mysql"), database("staging", "b", "mysql")),
        (database("/a/stock.db", "1", "sqlite"), database("/b/stock.db", "2", "sqlite")),
        (
            with_heartbeats(PRODUCTION, PRODUCTION, 60 * MINUTE_MS),
            with_heartbeats(NAMESAKE, PRODUCTION, 54 * MINUTE_MS),
        ),
        (with_heartbeats(ORIGINAL, ORIGINAL, 60 * MINUTE_MS), with_heartbeats(TWIN, ORIGINAL, 54 * MINUTE_MS)),
        (database("/stock.db", "12", "sqlite", "a"), database("/stock.db", "12", "sqlite", "b")),
        (PRODUCTION, database("stock.staging", "a")),
        (SHOP, database("shop_staging", "a", "mysql")),
    ],
    ids=[
        *("postgresql", "mysql", "sqlite", "an old copy with the same name", "an old snapshot of the disk"),
        *("one inode on two volumes", "a second schema", "a second schema on mysql"),
    ],
)
async def test_a_consumer_on_another_database_waits_from_its_first_call(instant, first, second):
    production, staging = Consumer(instant, first), Consumer(instant, second)
    assert not await production.must_wait()
    assert await staging.must_wait()
    assert first.id in staging.reply.problem
    assert not await production.must_wait()
    assert not production.reply.problem
    report = (await instant.admin.GetNode(admin_pb2.GetNodeRequest(), timeout=SECONDS)).report
    assert [each.message for each in report.database_conflicts] == [staging.reply.problem]


async def test_a_group_may_read_each_topic_into_another_database(instant):
    assert not await Consumer(instant, PRODUCTION).must_wait()
    assert not await Consumer(instant, STAGING, topic="refunds").must_wait()


async def test_a_successor_never_waits_for_consumers_that_hang_on_the_old_server(instant):
    old = Consumer(instant, with_heartbeats(PRODUCTION, PRODUCTION, 60 * MINUTE_MS))
    new = Consumer(instant, with_heartbeats(NAMESAKE, PRODUCTION, 59 * MINUTE_MS))
    for _ in range(4):
        assert not await old.must_wait(is_fresh=False)
        assert not await new.must_wait()
    assert not claims(instant).conflicts()


async def test_a_fresh_copy_with_the_same_name_waits_once_both_servers_have_answered(instant):
    production, copy = Consumer(instant, PRODUCTION), Consumer(instant, NAMESAKE)
    await production.must_wait()
    held = production.call(wait_ms=60_000)
    await until(lambda: stays(instant)[0].calls == 1)
    await copy.must_wait()
    production.reply = await held
    assert production.reply.identify_again
    assert not await production.must_wait()
    assert await copy.must_wait()
    assert await Consumer(instant, NAMESAKE).must_wait()


async def test_a_fresh_snapshot_of_the_disk_waits_once_both_instances_have_answered(instant):
    production, twin = Consumer(instant, ORIGINAL), Consumer(instant, TWIN)
    await run_side_by_side(production, twin)
    assert twin.reply.must_wait
    assert not production.reply.must_wait


async def test_a_restarted_mysql_never_waits_for_consumers_that_hang_on_its_former_instance(instant):
    old = Consumer(instant, with_heartbeats(ORIGINAL, ORIGINAL, 60 * MINUTE_MS))
    new = Consumer(instant, with_heartbeats(database("shop", "a", "mysql", "restart"), ORIGINAL, 60 * MINUTE_MS))
    for _ in range(4):
        assert not await old.must_wait(is_fresh=False)
        assert not await new.must_wait()


@pytest.mark.parametrize("dialect", ["mysql", "sqlite"])
async def test_a_release_that_names_no_instance_shares_its_database_with_one_that_does(instant, dialect):
    await run_side_by_side(*(Consumer(instant, database("shop", "a", dialect, each)) for each in ("", "instance")))
    assert not claims(instant).conflicts()


@pytest.mark.parametrize(("dialect", "names"), [("postgresql", ("stock.a", "stock.b")), ("mysql", ("a", "b"))])
@pytest.mark.parametrize("moves_first", [0, 1])
async def test_after_a_failover_the_first_schema_keeps_the_group(instant, dialect, names, moves_first):
    homes = [database(name, "old", dialect) for name in names]
    consumers = [Consumer(instant, after(each)) for each in homes]
    await run_side_by_side(*consumers)
    consumers[moves_first].database = after(database(names[moves_first], "new", dialect), homes[moves_first])
    for _ in range(4):
        waits = [await each.must_wait(is_fresh=each is consumers[moves_first]) for each in consumers]
        assert waits == [False, True]


async def test_servers_that_one_process_reaches_in_turn_do_not_wait_for_each_other(instant):
    one, other = Consumer(instant, PRODUCTION), Consumer(instant, PRODUCTION)
    await run_side_by_side(one, other)
    other.database = NAMESAKE
    await run_side_by_side(one, other)
    assert not one.reply.must_wait
    assert not other.reply.must_wait


async def test_one_sqlite_file_may_have_two_paths(instant):
    one, other = (Consumer(instant, database(path, "7", "sqlite")) for path in ("/a/stock.db", "/b/stock.db"))
    await run_side_by_side(one, other)
    assert not claims(instant).conflicts()


async def test_a_copy_waits_through_a_restart_of_production_and_of_its_database(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await run_side_by_side(production, staging)
    await production.stop()
    assert await staging.must_wait()
    assert await Consumer(instant, STAGING).must_wait()
    assert not await Consumer(instant, NAMESAKE).must_wait()


SEEN_BESIDE = {
    "another name": (PRODUCTION, STAGING, database("stock.public", "c"), database("stock_staging.public", "d")),
    "one name": (
        after(PRODUCTION),
        after(NAMESAKE, PRODUCTION),
        after(database("stock.public", "c"), PRODUCTION),
        after(database("stock.public", "d"), PRODUCTION, NAMESAKE),
    ),
    "one server": (
        after(ORIGINAL),
        after(TWIN, ORIGINAL),
        after(database("shop", "a", "mysql", "c"), ORIGINAL),
        after(database("shop", "a", "mysql", "d"), ORIGINAL, TWIN),
    ),
    "one inode": tuple(
        database(path, "12", "sqlite", instance) for path in ("/stock.db", "/mnt/stock.db") for instance in "ab"
    ),
}
"""An original and its copy, and then each of them after a restart."""
on_each_pair = pytest.mark.parametrize("databases", SEEN_BESIDE.values(), ids=SEEN_BESIDE)


@on_each_pair
async def test_a_copy_that_was_seen_never_takes_over_and_never_keeps_the_original_out(instant, databases):
    original, copy, restarted_original, restarted_copy = databases
    await run_side_by_side(Consumer(instant, original), Consumer(instant, copy))
    change_leader(instant)
    assert await Consumer(instant, copy).must_wait()
    assert await Consumer(instant, restarted_copy).must_wait()
    assert len(claims(instant).conflicts()) == 1
    assert not await Consumer(instant, restarted_original).must_wait()


@on_each_pair
async def test_a_move_lets_the_new_database_begin_and_the_old_one_wait_for_good(instant, databases):
    old, new = (Consumer(instant, each) for each in databases[:2])
    await run_side_by_side(old, new)
    assert f"`tallymq group move stock {new.id}`" in new.reply.problem
    assert await move(instant, new) == ["orders"]
    await run_side_by_side(old, new)
    assert old.reply.must_wait
    assert not new.reply.must_wait
    change_leader(instant)
    assert await Consumer(instant, databases[2]).must_wait()
    assert not await Consumer(instant, databases[3]).must_wait()


async def test_a_move_needs_no_running_consumer_and_can_be_repeated_and_undone(instant):
    old, new = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await run_side_by_side(old, new)
    change_leader(instant)
    assert await move(instant, new) == ["orders"]
    assert await move(instant, new) == []
    assert not await new.must_wait()
    assert await move(instant, old) == ["orders"]
    assert not await old.must_wait()
    assert await new.must_wait()


async def test_a_move_leaves_another_copy_waiting_and_another_topic_alone(instant):
    old, new, copy = (Consumer(instant, each) for each in (PRODUCTION, STAGING, database("test.public", "a")))
    other_topic = Consumer(instant, PRODUCTION, "refunds")
    await run_side_by_side(old, new, copy, other_topic)
    assert await move(instant, new) == ["orders"]
    assert await copy.must_wait()
    assert new.id in copy.reply.problem
    assert not await other_topic.must_wait()


async def test_a_move_to_a_database_that_no_consumer_has_named_is_refused(instant):
    production = Consumer(instant, PRODUCTION)
    await production.must_wait()
    assert await error_of(move(instant, Consumer(instant, STAGING))) == "OUT_OF_RANGE"
    assert not await production.must_wait()


async def test_a_switchover_needs_no_move_although_both_servers_have_answered(instant):
    running, started = Consumer(instant, after(PRODUCTION)), Consumer(instant, after(NAMESAKE, PRODUCTION))
    await run_side_by_side(running, started)
    assert started.reply.must_wait
    running.database = started.database
    assert not await running.must_wait()
    assert not await started.must_wait()
    change_leader(instant)
    assert not await Consumer(instant, started.database).must_wait()


async def test_a_copy_without_heartbeats_waits_through_a_restart_of_its_server(instant):
    production, copy = Consumer(instant, PRODUCTION), Consumer(instant, NAMESAKE)
    await run_side_by_side(production, copy)
    await production.stop()
    copy.database = database("stock.public", "c")
    assert await copy.must_wait()


async def test_a_copy_is_known_after_more_restarts_than_its_heartbeats_and_the_group_keep(instant):
    await run_side_by_side(Consumer(instant, after(PRODUCTION)), Consumer(instant, after(NAMESAKE, PRODUCTION)))
    former = NAMESAKE
    for number in range(database_rivals.EXCLUSIONS_MAX + 1):
        change_leader(instant)
        restarted = database("stock.public", str(number))
        assert await Consumer(instant, after(restarted, former)).must_wait()
        former = restarted
    assert len(claims(instant)._claims._groups["stock", "orders"].stored) == database_rivals.EXCLUSIONS_MAX


async def test_a_deleted_group_forgets_its_databases(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await run_side_by_side(production, staging)
    await production.stop()
    await instant.admin.DeleteGroup(admin_pb2.DeleteGroupRequest(name="stock"), timeout=SECONDS)
    assert not await staging.must_wait()


async def test_a_node_that_finds_no_leader_answers_from_its_own_replica(instant, monkeypatch):
    await run_side_by_side(Consumer(instant, PRODUCTION), Consumer(instant, STAGING))
    monkeypatch.setattr(broker, "FIRST_CLAIM_S_MAX", 0.01)
    monkeypatch.setattr(claims(instant)._cluster, "catch_up", lambda _shard: asyncio.Event().wait())
    assert await Consumer(instant, STAGING).must_wait()
    assert not await Consumer(instant, PRODUCTION).must_wait()


async def test_a_database_that_comes_after_a_stop_begins_at_once_and_yields_if_the_first_returns(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await production.stop()
    assert not await staging.must_wait()
    assert not await Consumer(instant, PRODUCTION).must_wait()
    assert await staging.must_wait()


async def test_a_copy_that_reaches_a_new_leader_first_goes_on_waiting_although_nothing_is_stored(instant, monkeypatch):
    # As while a node of the last release is a member.
    monkeypatch.setattr(database_claims, "enable_version", lambda *_: asyncio.sleep(0, False))
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await run_side_by_side(production, staging)
    change_leader(instant)
    assert await staging.must_wait()
    assert not await Consumer(instant, PRODUCTION).must_wait()


async def test_production_keeps_its_rank_at_a_new_leader(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await production.must_wait()
    rank_ms = stays(instant)[0].rank_ms
    change_leader(instant)
    await until(lambda: claims(instant)._now_ms > rank_ms)
    await staging.must_wait()
    assert not await production.must_wait()
    assert await staging.must_wait()


async def test_further_databases_are_not_remembered(instant):
    names = [f"stock.tenant{number}" for number in range(database_rivals.DATABASES_MAX + 2)]
    await asyncio.gather(*(Consumer(instant, database(name, "a")).must_wait() for name in names))
    assert len(stays(instant)) == database_rivals.DATABASES_MAX


@pytest.mark.parametrize(
    ("own", "token", "error"),
    [
        (database("stock", "a", "oracle"), b"", "OUT_OF_RANGE"),
        (pb.InboxDatabase(dialect="mysql", id="1"), b"", "MALFORMED_REQUEST"),
        (pb.InboxDatabase(dialect="mysql", id=PRODUCTION.id, servers=[{}] * 9), b"", "OUT_OF_RANGE"),
        (pb.InboxDatabase(dialect="mysql", id=PRODUCTION.id, instance="1"), b"", "MALFORMED_REQUEST"),
        (PRODUCTION, b"nonsense", "MALFORMED_REQUEST"),
    ],
)
async def test_a_bad_claim_is_refused(instant, own, token, error):
    consumer = Consumer(instant, own)
    consumer.reply.token = token
    assert await error_of(consumer.call()) == error
