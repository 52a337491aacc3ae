"""Which database has a group's messages, when its consumers use several."""

import asyncio

import pytest
import xxhash

from tallymq.proto import admin_pb2
from tallymq.proto import broker_pb2 as pb
from tallymq.proto.broker_logic import database_rivals, group_claims
from tallymq.service.core.consume import database_claims
from tests.support.service.running import SECONDS
from tests.support.service.streams import error_of
from tests.support.waiting import until

MINUTE_MS = 60_000


def database(name: str, server: str, dialect: str = "postgresql") -> pb.InboxDatabase:
    return pb.InboxDatabase(
        dialect=dialect, name=name, id=xxhash.xxh64_hexdigest(name.encode()) + xxhash.xxh64_hexdigest(server.encode())
    )


def with_heartbeats(own: pb.InboxDatabase, of: pb.InboxDatabase, last_ms: int) -> pb.InboxDatabase:
    row = pb.ServerHeartbeats(row=f"server {of.id[:16]} {of.id[16:]}", last_time_ms=last_ms)
    return pb.InboxDatabase(dialect=own.dialect, name=own.name, id=own.id, servers=[row])


PRODUCTION = database("stock.public", "a")
STAGING = database("stock_staging.public", "a")
NAMESAKE = database("stock.public", "b")
SHOP = database("shop", "a", "mysql")
TENANT = database("acme", "a", "mysql")


class Consumer:
    """Makes a consumer's calls, one step at a time."""

    def __init__(self, node, own: pb.InboxDatabase, topic: str = "orders") -> None:
        self.node = node
        self.database = own
        self.topic = topic
        self.reply = pb.ClaimGroupReply()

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
        (stay,) = [each for each in stays(self.node) if each.database.id == self.database.id]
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
        (with_heartbeats(SHOP, SHOP, 0), with_heartbeats(database("shop_staging", "a", "mysql"), SHOP, 0)),
    ],
    ids=["postgresql", "mysql", "sqlite", "an old copy with the same name", "a dump in another schema"],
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


@pytest.mark.parametrize(
    ("first", "second"),
    [(PRODUCTION, database("stock.acme", "a")), (with_heartbeats(SHOP, SHOP, 0), with_heartbeats(TENANT, TENANT, 0))],
    ids=["postgresql", "mysql"],
)
async def test_two_schemas_are_reported_and_neither_waits(instant, first, second):
    one, other = Consumer(instant, first), Consumer(instant, second)
    await run_side_by_side(one, other)
    assert not one.reply.must_wait
    assert not other.reply.must_wait
    assert "None waits" in other.reply.problem
    assert len(claims(instant).conflicts()) == 1


@pytest.mark.parametrize(("dialect", "names"), [("postgresql", ("stock.a", "stock.b")), ("mysql", ("a", "b"))])
@pytest.mark.parametrize("moves_first", [0, 1])
async def test_after_a_failover_no_tenant_waits_for_one_that_hangs_on_the_old_server(
    instant, dialect, names, moves_first
):
    homes = [database(name, "old", dialect) for name in names]
    tenants = [Consumer(instant, with_heartbeats(each, each, 60 * MINUTE_MS)) for each in homes]
    await run_side_by_side(*tenants)
    moved = tenants.pop(moves_first)
    moved.database = with_heartbeats(database(names[moves_first], "new", dialect), homes[moves_first], 60 * MINUTE_MS)
    (hanging,) = tenants
    for _ in range(4):
        assert not await moved.must_wait()
        assert not await hanging.must_wait(is_fresh=False)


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


async def test_a_consumer_that_has_waited_begins_once_the_old_database_is_forgotten(instant, monkeypatch):
    old, new = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await run_side_by_side(old, new)
    await old.stop()
    monkeypatch.setattr(database_rivals, "KEPT_MS", 0)
    assert not await new.must_wait()


async def test_a_database_that_comes_after_a_stop_begins_at_once_and_yields_if_the_first_returns(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await production.stop()
    assert not await staging.must_wait()
    assert not await Consumer(instant, PRODUCTION).must_wait()
    assert await staging.must_wait()


async def test_a_copy_that_reaches_a_new_leader_first_goes_on_waiting(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await run_side_by_side(production, staging)
    claims(instant)._claims.clear()
    assert await staging.must_wait()
    assert not await Consumer(instant, PRODUCTION).must_wait()


async def test_production_keeps_its_rank_at_a_new_leader(instant):
    production, staging = Consumer(instant, PRODUCTION), Consumer(instant, STAGING)
    await production.must_wait()
    rank_ms = stays(instant)[0].rank_ms
    claims(instant)._claims.clear()
    await until(lambda: claims(instant)._now_ms > rank_ms)
    await staging.must_wait()
    assert not await production.must_wait()
    assert await staging.must_wait()


async def test_further_databases_are_not_remembered(instant):
    names = [f"stock.tenant{number}" for number in range(database_rivals.DATABASES_MAX + 2)]
    assert not any(await asyncio.gather(*(Consumer(instant, database(name, "a")).must_wait() for name in names)))
    assert len(stays(instant)) == database_rivals.DATABASES_MAX


async def test_each_pair_of_databases_is_compared_once(instant, monkeypatch):
    compared = []
    compare = database_rivals._relation_by_id

    def counted(one, other, **named):
        compared.append((one, other))
        return compare(one, other, **named)

    monkeypatch.setattr(database_rivals, "_relation_by_id", counted)
    await run_side_by_side(*(Consumer(instant, database(f"stock.tenant{number}", "a")) for number in range(4)))
    assert len(compared) == 6


async def test_a_schema_is_found_to_be_a_copy_when_its_heartbeats_come_later(instant):
    first, second = Consumer(instant, SHOP), Consumer(instant, TENANT)
    await run_side_by_side(first, second)
    assert not await second.must_wait()
    second.database = with_heartbeats(TENANT, SHOP, MINUTE_MS)
    assert await second.must_wait()


@pytest.mark.parametrize(
    ("own", "token", "error"),
    [
        (database("stock", "a", "oracle"), b"", "OUT_OF_RANGE"),
        (pb.InboxDatabase(dialect="mysql", id="1"), b"", "MALFORMED_REQUEST"),
        (pb.InboxDatabase(dialect="mysql", id=PRODUCTION.id, servers=[{}] * 9), b"", "OUT_OF_RANGE"),
        (PRODUCTION, b"nonsense", "MALFORMED_REQUEST"),
    ],
)
async def test_a_bad_claim_is_refused(instant, own, token, error):
    consumer = Consumer(instant, own)
    consumer.reply.token = token
    assert await error_of(consumer.call()) == error
