"""After close(), the server lists no session that the client has opened, and still lists those of the application."""

import gc
import threading
from contextlib import closing

import pytest
from sqlalchemy import create_engine, text

from tallymq import AsyncTally, Tally
from tallymq.doctor import examine_async
from tests.support.sdk import adapters
from tests.support.sdk.drivers import DRIVERS, SERVERS
from tests.support.sdk.processes import in_forked_child
from tests.support.waiting import DEADLINE_S, until, wait_for

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("no_collection")]

OTHER_SESSIONS = {
    "postgresql": "SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()",
    "mysql": "SELECT id FROM information_schema.processlist WHERE db = database() AND id <> connection_id()",
}


def case(driver, *, is_named):
    marks = [getattr(pytest.mark, f"needs_{each}") for each in driver.needs]
    name = "psycopg_async" if driver.name == "psycopg-async" else driver.sqlalchemy
    scheme = f"{driver.dialect}+{name}" if is_named else driver.dialect
    return pytest.param(scheme, driver.is_async, marks=marks, id=f"{scheme}-{'async' if driver.is_async else 'sync'}")


CASES = [
    *(case(each, is_named=True) for each in DRIVERS.values() if each.dialect in SERVERS),
    *(case(DRIVERS[name], is_named=False) for name in ("psycopg", "psycopg-async", "pymysql", "aiomysql")),
]


class Database:
    def __init__(self, request, scheme):
        dialect = scheme.partition("+")[0]
        server = SERVERS[dialect]
        self._bank = getattr(adapters, f"{server}_bank")(request.getfixturevalue(server))
        self._bank.prepare()
        self.url = self._bank.url().replace(dialect, scheme, 1)
        wait_for("the sessions of earlier tests to end", lambda: not self.sessions())

    def sessions(self):
        with closing(self._bank.connect()) as connection:
            cursor = connection.cursor()
            cursor.execute(OTHER_SESSIONS[self._bank.dialect])
            return {row[0] for row in cursor.fetchall()}


@pytest.fixture
def no_collection():
    """The garbage collector would close connections that the client has forgotten."""
    gc.disable()
    yield
    gc.enable()


@pytest.fixture
def database(request, postgres):
    return Database(request, "postgresql+psycopg")


@pytest.mark.sample(3)
@pytest.mark.parametrize(("scheme", "is_async"), CASES)
async def test_a_closed_client_leaves_no_session(request, scheme, is_async):
    database = Database(request, scheme)
    handled = []

    async def handle_async(message, db):
        handled.append(message)

    def handle(message, db):
        handled.append(message)

    handler = handle_async if is_async else handle
    async with AsyncTally("memory://", service="shop", database=database.url, mode="outbox") as tally:
        await tally.migrate()
        tally.consumer("orders")(handler)
        tally.consumer("orders", group="other", inbox=database.url)(handler)
        await tally.start()
        await tally.publish("orders", 1)
        await until(lambda: len(handled) == 2)
        await tally.admin.prune_tables(database.url, keep="30d")
        await examine_async(database.url)
    await until(lambda: not database.sessions())


def handle_one(tally, handler=lambda db: None):
    """Start a consumer, and wait until its handler has begun on a message."""
    begun = threading.Event()

    @tally.consumer("orders", concurrency=1)
    def handle(message, db):
        begun.set()
        handler(db)

    tally.start()
    tally.publish("orders", 1)
    assert begun.wait(DEADLINE_S)


@pytest.mark.needs_postgres
def test_the_applications_engine_keeps_its_sessions(database):
    engine = create_engine(database.url)
    with Tally("memory://", service="shop", database=engine) as tally:
        handle_one(tally)
    pooled = engine.pool.checkedin()
    assert pooled
    wait_for("only the pool's sessions to be left", lambda: len(database.sessions()) == pooled)
    engine.dispose()


@pytest.mark.needs_postgres
def test_a_handler_that_outlasts_close_leaves_no_session(database):
    may_end = threading.Event()
    with Tally("memory://", service="shop", database=database.url, shutdown_timeout_s=0.1) as tally:
        handle_one(tally, lambda db: may_end.wait(DEADLINE_S))
    may_end.set()
    wait_for("the handler's session to end", lambda: not database.sessions())


@pytest.mark.needs_postgres
def test_a_forked_child_neither_uses_nor_closes_its_parents_sessions(database):
    with Tally("memory://", service="shop", database=database.url) as tally:

        def session():
            with tally.checker.open() as connection:
                return connection.scalar(text("SELECT pg_backend_pid()"))

        def in_child():
            assert session() != parents
            tally.checker.close_pool()

        parents = session()
        assert in_forked_child(in_child) == 0
        assert session() == parents
