"""Every driver works under OpenTelemetry's instrumentation, which wraps connections and adds comments to statements."""

import contextlib
import pkgutil

import pytest
from opentelemetry import trace

from tests.support.sdk import adapters
from tests.support.sdk.adapter_clients import Running, books, client, consume, end
from tests.support.sdk.adapters import ADD, bank_of, done, entered
from tests.support.sdk.driver_params import ALL_ADAPTERS
from tests.support.traces import recorded

pytestmark = pytest.mark.long

LIBRARIES = ("SQLite3", "Psycopg", "Psycopg2", "AsyncPG", "PyMySQL", "SQLAlchemy")
POLLED = ("psycopg", "psycopg-async-pool", "asyncpg", "sqlalchemy-session-psycopg", "sqlalchemy-asyncsession-asyncpg")
OPTIONS = {"enable_commenter": True, "enable_attribute_commenter": True, "capture_parameters": True}


@contextlib.contextmanager
def instrumented(library, options):
    instrumentor = pkgutil.resolve_name(f"opentelemetry.instrumentation.{library.lower()}:{library}Instrumentor")()
    instrumentor.instrument(skip_dep_check=True, **options)
    try:
        yield
    finally:
        instrumentor.uninstrument()


@pytest.mark.parametrize("options", [pytest.param({}, marks=pytest.mark.soak), OPTIONS], ids=["plain", "options"])
@pytest.mark.parametrize("name", ALL_ADAPTERS)
@pytest.mark.sample(14)
async def test_blocks_and_handlers_work_and_stay_traced(name, options, request, tmp_path, memory_broker):
    bank = bank_of(request, tmp_path, name)

    async def handle(db, credit):
        await credit(1)
        await end(db, "commit")
        await credit(2)
        await end(db, "rollback")

    async with contextlib.AsyncExitStack() as stack:
        traces = stack.enter_context(recorded())
        for library in ["MySQLClient"] if name == "mysqlclient" else LIBRARIES:
            stack.enter_context(instrumented(library, options))
        kit = await adapters.make(name, bank)
        stack.push_async_callback(kit.close)
        assert await consume(kit, memory_broker, handle) == (1, 1)
        # OpenTelemetry has nothing for aiomysql, and does not see what aiosqlite runs without a cursor.
        assert "aio" in name or any(span.name.startswith("UPDATE") for span in traces.finished())
        for mode in ("half", "outbox"):
            async with Running(client(kit, memory_broker, mode=mode), kit) as tally, kit.open() as db:
                async with entered(tally.transaction(db)) as tx:
                    tx.publish("out", 10)
                    for sql in (ADD + "10", "COMMIT", "SAVEPOINT mine", ADD + "100"):
                        await done(kit.run(db, sql))
                    tx.publish("out", 100)
                    await done(kit.run(db, "ROLLBACK TO SAVEPOINT mine"))
                await books(kit, memory_broker)
        assert await books(kit, memory_broker) == (21, 21)


@pytest.mark.parametrize(
    "name", ["sqlite3", *(pytest.param(each, marks=pytest.mark.needs_postgres) for each in POLLED)]
)
async def test_a_service_migrates_and_polls_without_starting_traces(name, request, tmp_path, memory_broker):
    bank = bank_of(request, tmp_path, name)
    with contextlib.closing(bank.connect()) as connection:
        connection.cursor().execute("DROP TABLE tallymq_outbox")
        connection.commit()
    async with contextlib.AsyncExitStack() as stack:
        traces = stack.enter_context(recorded())
        for library in LIBRARIES:
            stack.enter_context(instrumented(library, {}))
        kit = await adapters.make(name, bank)
        stack.push_async_callback(kit.close)
        before = len(traces.finished())
        tally = kit.client(
            memory_broker.url, service="bank", database=kit.sessions or kit.where, mode="outbox", inbox_keep="1d"
        )
        assert "tallymq_outbox" in await done(tally.migrate())

        async def credit(_message, db):
            await kit.run(db, ADD + "1")

        tally.consumer("transfers")(credit if kit.is_async else lambda _message, db: kit.run(db, ADD + "1"))
        async with Running(tally, kit):
            with trace.get_tracer("bank").start_as_current_span("request"):
                await kit.transfer(tally)
            await memory_broker.until_idle()
        assert [span.name for span in traces.finished()[before:] if span.parent is None] == ["request"]
    assert bank.balance() == 901
