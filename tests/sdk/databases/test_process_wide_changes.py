"""What the first transaction of a process does to a driver's classes, and to the methods that are bound already."""

import gc
import sqlite3
import weakref

import pytest

from tallymq._db.guard import cpython, stored_methods
from tests.compatibility.releases import run_python

PRELUDE = """
import functools, gc, sqlite3, sys, threading, warnings, sqlalchemy.orm
from tallymq import ConfigurationError, Tally

before = dict(vars(sqlite3.Connection))
url = "sqlite:///" + sys.argv[1]

def client(**options):
    tally = Tally("memory://", service="shop", database=url, **options)
    tally.migrate()
    tally.declare_topic("orders")
    return tally

def print_changed():
    print(*sorted(name for name, value in before.items() if vars(sqlite3.Connection)[name] is not value))
"""
NEEDED_METHODS = """
with client() as tally:
    tally.bind(sessions := sqlalchemy.orm.sessionmaker(sqlalchemy.create_engine(url)))
    with sessions.begin() as session:
        tally.publish(session, "orders", 1)
print_changed()
db = sqlite3.connect(sys.argv[1])
with client(guard=False) as tally, tally.transaction(db):
    print_changed()
try:
    with client() as tally, tally.transaction(db) as tx:
        tx.publish("orders", 1)
        before["commit"](db)
except ConfigurationError as error:
    print("definite", error.definite)
"""


def run(program, tmp_path, *arguments):
    return run_python({}, "-c", PRELUDE + program, tmp_path / "shop.db", *arguments).splitlines()


@pytest.mark.long
def test_only_needed_methods_change_and_a_commit_that_bypasses_them_is_not_called_undone(tmp_path):
    lines = run(NEEDED_METHODS, tmp_path)
    assert lines == ["", "execute executemany", "definite False"]


MOCKED = """
from unittest import mock
db = sqlalchemy.orm.Session(sqlalchemy.create_engine(url))
stored = db.rollback
with client() as tally:
    for autospec in (None, True):
        with mock.patch.object(sqlalchemy.orm.Session, "rollback", autospec=autospec), tally.transaction(db):
            pass
    with tally.transaction(db):
        db.commit()
        stored()
        print(db.in_transaction())
"""


@pytest.mark.long
def test_a_mock_during_the_first_transaction_does_not_unguard_stored_methods(tmp_path):
    assert run(MOCKED, tmp_path) == ["True"]


OTHER_DESCRIPTOR = """
import psycopg
from tallymq._db.guard.routing import Need, route
psycopg.Cursor.execute = functools.partialmethod(lambda _self, *words: words, "first")
route({"psycopg": Need.ALL})
print(*psycopg.connect(sys.argv[2]).cursor().execute("second"))
"""


@pytest.mark.long
@pytest.mark.needs_postgres
def test_a_method_that_is_another_descriptor_still_works_once_it_is_routed(tmp_path, postgres):
    assert run(OTHER_DESCRIPTOR, tmp_path, postgres.url) == ["first second"]


SEARCHES = """
session = sqlalchemy.orm.Session(sqlalchemy.create_engine(url))
local = threading.local()

def connect():
    local.db = sqlite3.connect(sys.argv[1])
    return local.db

def audit(event, _arguments):
    if event in ("gc.get_objects", "gc.get_referrers"):
        print(event, session.in_transaction() or local.db.in_transaction)

with client(inbox=connect) as tally:
    sys.addaudithook(audit)
    if db := {"block": connect(), "session": session}.get(sys.argv[2]):
        for _ in range(2):
            with tally.transaction(db):
                db.commit()
    else:
        handled = threading.Event()
        tally.consumer("orders", start_at="earliest")(lambda message, db: handled.set())
        tally.start()
        tally.publish("orders", 1)
        assert handled.wait(60)
"""


@pytest.mark.long
@pytest.mark.parametrize("owner", ["block", "session", "handler"])
def test_the_heap_is_only_read_and_before_the_first_transaction_begins(tmp_path, owner):
    lines = run(SEARCHES, tmp_path, owner)
    assert set(lines) == {"gc.get_referrers False"}
    assert len(lines) <= 2


FROZEN = """
db = sqlite3.connect(sys.argv[1])
gc.freeze()
stored = db.commit
with client() as tally, tally.transaction(db):
    stored()
    print(db.in_transaction)
"""


@pytest.mark.long
def test_a_method_that_is_bound_to_a_frozen_connection_is_guarded(tmp_path):
    assert run(FROZEN, tmp_path) == ["True"]


WITHOUT_GIL = """
import logging
logging.basicConfig(stream=sys.stdout)
sys._is_gil_enabled = lambda: False
db = sqlite3.connect(sys.argv[1])
stored = db.commit
with client() as tally, tally.transaction(db):
    db.commit()
    print(db.in_transaction, stored.__self__ is db)
"""


@pytest.mark.long
def test_without_the_gil_a_stored_method_gets_a_warning_and_is_not_rewritten(tmp_path):
    *warnings, result = run(WITHOUT_GIL, tmp_path)
    assert any("cannot guard Connection.commit" in each for each in warnings)
    assert result == "True True"


WARNS = """
sessions = sqlalchemy.orm.sessionmaker(sqlalchemy.create_engine(url))
with client() as tally, sessions() as db, tally.transaction(db):
    pass

@sqlalchemy.orm.registry().mapped
class Order:
    __tablename__ = "orders"
    id = sqlalchemy.Column(sqlalchemy.Integer, primary_key=True)

with sessions() as db, warnings.catch_warnings(record=True) as caught:
    Order.__table__.create(db.connection())
    db.add(order := Order())
    db.flush()
    db.execute(sqlalchemy.text("DELETE FROM orders"))
    db.delete(order)
    db.commit()
print(*(each.filename for each in caught))
"""


@pytest.mark.long
def test_sqlalchemys_warnings_still_name_the_application(tmp_path):
    assert run(WARNS, tmp_path) == ["<string>"]


# In a process of its own, because the tests freeze their heap, and the search then takes another path.
PSYCOPG2 = """
import psycopg2
from tallymq._db.guard import stored_methods

db = psycopg2.connect(sys.argv[2], client_encoding=sys.argv[3])
stored = [db.cursor().fetchall for _ in range(int(sys.argv[4]))]
kind = psycopg2.extensions.cursor
found = stored_methods.candidates({(kind, "fetchall"): kind.fetchall})
print(len({*map(id, stored)} & {*map(id, found)}))
"""


@pytest.mark.long
@pytest.mark.needs_postgres
@pytest.mark.parametrize("encoding", ["UTF8", "LATIN1", "WIN1252"])
@pytest.mark.parametrize("cursors", [1, stored_methods.TARGETS_MAX + 1])
def test_the_stored_methods_of_any_psycopg2_connection_are_found(tmp_path, postgres, encoding, cursors):
    assert run(PSYCOPG2, tmp_path, postgres.url, encoding, str(cursors)) == [str(cursors)]


@pytest.mark.parametrize("name", ["commit", "execute", "in_python"])
def test_a_bound_method_calls_the_replacement_and_still_frees_its_object(name):
    class Connection(sqlite3.Connection):
        # Other tests may have replaced the real methods, so these stand in for their two calling conventions.
        commit = sqlite3.Connection.interrupt
        execute = sqlite3.Connection.cursor

        def in_python(self):
            return self

    db = Connection(":memory:")
    method = getattr(db, name)

    def call():
        return method()

    # Have the interpreter specialize the call for the original.
    for _ in range(100):
        call()
    cpython.replace({(Connection, name): lambda self, *arguments, **named: (self, arguments, named)})
    assert call() == (db, (), {})
    assert method(1, two=2) == (db, (1,), {"two": 2})
    db.close()
    reference = weakref.ref(db)
    del db
    assert reference() is not None
    method = None
    gc.collect()
    assert reference() is None
