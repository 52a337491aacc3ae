"""What the first transaction of a process does to a driver's classes, and to the methods that are bound already."""

import functools
import gc
import sqlite3
import weakref
from unittest import mock

import pytest

from tallymq._db.guard import cpython
from tallymq._db.guard.intercept import intercept, route
from tests.compatibility.releases import run_python

PROGRAM = """
import sqlite3, sys, sqlalchemy.orm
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


@pytest.mark.long
def test_only_needed_methods_change_and_a_commit_that_bypasses_them_is_not_called_undone(tmp_path):
    lines = run_python({}, "-c", PROGRAM, tmp_path / "shop.db").splitlines()
    assert lines == ["", "execute executemany", "definite False"]


@pytest.mark.parametrize("autospec", [None, True])
def test_a_mock_during_the_first_transaction_does_not_unguard_stored_methods(autospec):
    class Connection:
        def commit(self):
            return "real"

    db = Connection()
    stored = db.commit
    overrides = {"commit": lambda _plain: "guarded"}
    with mock.patch.object(Connection, "commit", autospec=autospec):
        intercept(db, overrides, Connection)()
    stop = intercept(db, overrides, Connection)
    during = stored()
    stop()
    assert (during, stored()) == ("guarded", "real")


def test_a_method_that_is_another_descriptor_still_works_once_it_is_routed():
    class Cursor:
        execute = functools.partialmethod(lambda _self, *words: words, "first")

    route(Cursor, "execute")
    assert Cursor().execute("second") == ("first", "second")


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
    cpython.replace(Connection, {name: lambda self, *arguments, **named: (self, arguments, named)})
    assert call() == (db, (), {})
    assert method(1, two=2) == (db, (1,), {"two": 2})
    db.close()
    reference = weakref.ref(db)
    del db
    assert reference() is not None
    method = None
    gc.collect()
    assert reference() is None
