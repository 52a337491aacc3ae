"""Programs as data, and their interpreter. Nothing here imports the client."""

import contextlib
import functools
import itertools
from typing import NamedTuple

from sqlalchemy import event, func, select, text

from tests.sdk.catalogue.applications import STACKS
from tests.sdk.catalogue.bridge import unwrapped, wait
from tests.sdk.catalogue.programs import DUPLICATE, ORPHAN, Program
from tests.sdk.catalogue.programs.sqlalchemy import Entry, audit

LISTENERS = ("tenant", "audit", "events", "index", "mail", "discard")


class Generated(NamedTuple):
    driver: str
    mode: str
    steps: str
    """Names of methods of `Steps`, separated by spaces."""
    listeners: str = ""
    """Names from `LISTENERS`, separated by spaces."""
    binds_early: bool = False
    """Whether the connection's methods are bound before the first transaction of the process."""


def vocabulary(driver):
    """Return the steps that a program may take on a driver. A step that is listed twice is twice as likely."""
    steps = ["read", "function", "savepoint", "release", "undo", *["write", "publish"] * 3]
    if driver.kind != "django":
        # Django refuses these inside its own block.
        steps += ["commit", "rollback", "rollback", "duplicate", "orphan"]
    if driver.dialect == "postgresql":
        steps += ["set_local", "set_config", "set_session", "show", "durable"]
    else:
        steps += ["swallow"]
    if driver.kind == "session":
        steps += ["add", "add", "refresh", "failed_commit", "event", "event", "mail", "listen"]
    return steps


class Methods:
    """A connection's methods, as a wrapper class stores them."""

    def __init__(self, driver, db):
        self.close = db.ensure_closed if driver.name == "aiomysql" else db.close
        if driver.name == "asyncpg":
            self.commit = functools.partial(db.execute, "COMMIT AND CHAIN")
            self.rollback = functools.partial(db.execute, "ROLLBACK AND CHAIN")
        else:
            self.commit = db.commit
            self.rollback = db.rollback
        if driver.kind in {"session", "core"}:
            execute = db.execute
            self.execute = lambda sql: execute(text(sql))
        elif driver.name in {"asyncpg", "sqlite3"}:
            self.execute = db.execute
        else:
            self.execute = db.cursor().execute


class Interpreter:
    """Runs a generated program. The listeners of the program's sessions record here what they have seen."""

    def __init__(self, generated):
        self.generated = generated
        self.driver = STACKS[generated.driver]
        self.heard = {"index": [], "mail": []}
        self.cursor_numbers = itertools.count()
        self.app = self.early_methods = self.publish = None
        options = {"configure": self._listen} if generated.listeners else {}
        self.program = Program("generated", self._run, options=options)

    def connected(self, db):
        if self.generated.binds_early:
            self.early_methods = Methods(self.driver, db)

    def _run(self, db, publish):
        self.publish = publish
        steps = Steps(self, db)
        return steps.take(self.generated.steps.split()), self.heard

    def _choose_tenant(self, _session, _transaction, connection):
        if self.driver.dialect == "postgresql":
            connection.execute(text("SET LOCAL app.tenant = 'listener'"))

    def _publish_events(self, session):
        for body in session.info.pop("events", ()):
            self.publish(body)

    def _note_new(self, session):
        if not session.in_nested_transaction():
            session.info["new"] = [each for each in session.new if isinstance(each, Entry) and each.account == 1]

    def _index(self, session):
        if not session.in_nested_transaction():
            self.heard["index"] += [each.amount for each in session.info.pop("new", ())]

    def _send_mail(self, session):
        if not session.in_nested_transaction():
            self.heard["mail"] += session.info.pop("mail", ())

    def _listen(self, sessions):
        listeners = {
            "tenant": {"after_begin": self._choose_tenant},
            "audit": {"before_commit": audit},
            "events": {"before_commit": self._publish_events},
            "index": {"before_commit": self._note_new, "after_commit": self._index},
            "mail": {"after_commit": self._send_mail},
            "discard": {"after_rollback": lambda session: session.info.pop("mail", None)},
        }
        for name in self.generated.listeners.split():
            for moment, listener in listeners[name].items():
                event.listen(sessions, moment, listener)


class Steps:
    """One call of a program. Each step returns what it has observed, and does nothing where it makes no sense."""

    def __init__(self, interpreter, db):
        self._interpreter = interpreter
        self._driver = interpreter.driver
        self._db = db
        self._methods = interpreter.early_methods or Methods(self._driver, db)
        self._savepoints = []
        self._added = None
        self._number = 0

    def take(self, names):
        observed = []
        for name in names:
            self._number += 1
            observed.append(getattr(self, name)())
        while self._savepoints:
            self.release()
        return observed

    def _value(self, sql):
        return self._interpreter.app.execute(self._db, sql)[0][0]

    # Statements and messages

    def read(self):
        return self._value("SELECT count(*) FROM log")

    def function(self):
        return int(self._value("SELECT sign(balance) FROM account WHERE id = 1"))

    def write(self):
        self._methods.execute(f"INSERT INTO log (line) VALUES ('step {self._number}')")

    def publish(self):
        self._interpreter.publish(f"step {self._number}")

    # The ends of transactions and savepoints

    def commit(self):
        while self._savepoints:
            self.release()
        self._methods.commit()

    def rollback(self):
        self._savepoints.clear()
        self._methods.rollback()

    def close(self):
        self._savepoints.clear()
        self._methods.close()

    def savepoint(self):
        if self._driver.dialect == "sqlite":
            # Outside a transaction, which SQLite's driver begins only for a write, RELEASE would commit.
            self.write()
        if self._driver.kind in {"session", "core"}:
            self._savepoints.append(wait(self._db.begin_nested()))
        else:
            self._savepoints.append(NamedSavepoint(f"step_{self._number}", self._methods.execute))

    def release(self):
        if self._savepoints:
            self._savepoints.pop().commit()

    def undo(self):
        if self._savepoints:
            self._savepoints.pop().rollback()

    # Errors that the program catches

    def duplicate(self):
        return self._recover(self._methods.execute, DUPLICATE)

    def orphan(self):
        return self._recover(self._methods.execute, ORPHAN)

    def failed_commit(self):
        while self._savepoints:
            self.release()
        self._db.add(Entry(account=99, amount=self._number))
        return self._recover(self.commit)

    def _recover(self, function, *arguments):
        try:
            return function(*arguments)
        except Exception as error:  # noqa: BLE001 - the test compares it
            self.undo() if self._savepoints else self.rollback()
            return type(error).__name__

    def swallow(self):
        with contextlib.suppress(Exception):
            self._methods.execute(DUPLICATE)

    # PostgreSQL's settings

    def set_local(self):
        self._methods.execute(f"SET LOCAL app.region = 'step {self._number}'")

    def set_session(self):
        self._methods.execute(f"SET app.region = 'step {self._number}'")

    def set_config(self):
        arguments = ("app.region", f"step {self._number}", True)
        if self._driver.kind in {"session", "core"}:
            self._db.execute(select(func.set_config(*arguments)))
        elif self._driver.name == "asyncpg":
            self._methods.execute("SELECT set_config($1, $2, $3)", *arguments)
        else:
            self._methods.execute("SELECT set_config(%s, %s, %s)", arguments)

    def show(self):
        return self._value("SELECT concat(current_setting('app.region', true), current_setting('app.tenant', true))")

    def durable(self):
        """Write with more durability. The real COMMIT runs the cursor's query, which records the setting."""
        self._methods.execute("SET LOCAL synchronous_commit = remote_apply")
        self.write()
        cursor = f"probe_{next(self._interpreter.cursor_numbers)}"
        self._methods.execute(f"DECLARE {cursor} CURSOR WITH HOLD FOR SELECT record_durability()")

    # Sessions

    def add(self):
        self._added = Entry(account=1, amount=self._number)
        self._db.add(self._added)

    def refresh(self):
        if self._added is None or self._added not in unwrapped(self._db):
            return None
        self._db.flush()
        self._db.refresh(self._added)
        return self._added.amount

    def event(self):
        self._db.info.setdefault("events", []).append(f"event {self._number}")

    def mail(self):
        self.write()
        self._db.info.setdefault("mail", []).append(self._number)

    def listen(self):
        session = unwrapped(self._db)
        event.listen(getattr(session, "sync_session", session), "before_flush", lambda each, *_: audit(each))


class NamedSavepoint:
    def __init__(self, name, execute):
        execute(f"SAVEPOINT {name}")
        self.commit = functools.partial(execute, f"RELEASE SAVEPOINT {name}")
        self.rollback = functools.partial(execute, f"ROLLBACK TO SAVEPOINT {name}")
