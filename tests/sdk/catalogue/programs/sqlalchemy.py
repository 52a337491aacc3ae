"""Programs for SQLAlchemy, blocking and async. Those without `only="session"` or `only="core"` run on both."""

import contextlib

from sqlalchemy import event, exc, insert, select, text, update
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from tests.sdk.catalogue.bridge import unwrapped, wait
from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, ORPHAN, program


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


class Entry(Base):
    __tablename__ = "entry"
    id: Mapped[int] = mapped_column(primary_key=True)
    account: Mapped[int]
    amount: Mapped[int]


class Log(Base):
    __tablename__ = "log"
    id: Mapped[int] = mapped_column(primary_key=True)
    line: Mapped[str]


@contextlib.contextmanager
def listening(db, **listeners):
    """Listen to the events of one session or connection for a while."""
    target = getattr(db, "sync_session", None) or getattr(db, "sync_connection", None) or unwrapped(db)
    with contextlib.ExitStack() as stack:
        for name, listener in listeners.items():
            event.listen(target, name, listener)
            stack.callback(event.remove, target, name, listener)
        yield


@program("default")
@program("serializable", only="postgresql", engine={"isolation_level": "SERIALIZABLE"})
def transfer(db, publish):
    result = db.execute(update(Account).where(Account.id == 1).values(balance=Account.balance - 10))
    db.execute(insert(Entry), [{"account": 1, "amount": -10}, {"account": 2, "amount": 10}])
    publish("transferred")
    return result.rowcount, db.execute(text(BALANCES)).mappings().all()


@program(raises="no such customer")
def exception(db, publish):
    db.execute(text(DEBIT))
    publish("debited")
    raise LookupError("no such customer")


@program()
def commit_as_you_go(db, publish):
    for step in (DEBIT, CREDIT):
        db.execute(text(step))
        publish(step)
        db.commit()
    db.execute(text(FEE))
    publish("charged")
    db.rollback()
    return db.execute(text(BALANCES)).all()


@program()
def begin_blocks(db, publish):
    with db.begin():
        db.execute(text(DEBIT))
        publish("debited")
    with contextlib.suppress(exc.IntegrityError), db.begin():
        db.execute(text(FEE))
        publish("opened")
        db.execute(text(DUPLICATE))


@program()
def savepoints(db, publish):
    db.execute(text(DEBIT))
    with contextlib.suppress(exc.IntegrityError), db.begin_nested():
        db.execute(text(FEE))
        publish("opened")
        db.execute(text(DUPLICATE))
    with db.begin_nested():
        db.execute(text(CREDIT))
        publish("credited")
    savepoint = wait(db.begin_nested())
    db.execute(text(FEE))
    publish("charged")
    savepoint.rollback()
    db.commit()


@program()
def insert_or_else_update(db, publish):
    try:
        db.execute(text(DUPLICATE))
    except exc.IntegrityError:
        db.rollback()
        db.execute(text(DEBIT))
    publish("saved")
    db.commit()


@program()
def caught_error_and_rollback(db, publish):
    try:
        publish("credited")
        db.execute(text(ORPHAN))
    except exc.IntegrityError:
        db.rollback()


@program()
def caught_error_without_rollback(db, publish):
    db.execute(text(DEBIT))
    publish("debited")
    with contextlib.suppress(exc.IntegrityError):
        db.execute(text(DUPLICATE))


@program(keeps_all=True)
def streamed_rows(db, publish):
    query = text("SELECT id FROM invoice ORDER BY id").execution_options(yield_per=5)
    for (invoice,) in wait(db.stream(query)) if hasattr(db, "stream") else db.execute(query):
        publish(f"invoice {invoice}")


@program(only="mysql")
def ddl(db, publish):
    db.execute(text(DEBIT))
    publish("debited")
    db.execute(text("CREATE TABLE IF NOT EXISTS log (line text)"))


@program(only="postgresql")
def staging_table_emptied_by_each_commit(db, publish):
    db.execute(text("CREATE TEMP TABLE IF NOT EXISTS staging (id int) ON COMMIT DELETE ROWS"))
    for account in (1, 2):
        db.execute(text("INSERT INTO staging VALUES (:id)"), {"id": account})
        db.execute(text("INSERT INTO entry (account, amount) SELECT id, 100 FROM staging"))
        publish(f"paid {account}")
        db.commit()


def begin_by_hand(engine):
    """The recipe in SQLAlchemy's manual that makes savepoints work on SQLite."""
    event.listen(engine, "connect", lambda connection, _: setattr(connection, "isolation_level", None))
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))


def limit_each_transaction(engine):
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("SET LOCAL lock_timeout = '3s'"))


@program(only="sqlite", configure_engine=begin_by_hand)
def begin_listener(db, publish):
    with db.begin_nested():
        db.execute(text(DEBIT))
        publish("debited")
    db.commit()
    db.execute(text(CREDIT))


@program(only="postgresql", configure_engine=limit_each_transaction)
def begin_listener_sets_local(db, publish):
    db.execute(text(DEBIT))
    publish("debited")
    db.commit()
    return db.scalar(text("SHOW lock_timeout"))


@program(only="core", keeps_all=True)
def statement_listener(db, publish):
    statements = []
    db.execute(text(FEE))
    with listening(db, before_cursor_execute=lambda _db, _cursor, sql, *_: statements.append(sql)):
        db.execute(text(DEBIT))
        publish("debited")
        db.execute(text(CREDIT))
    return statements


@program(only="core blocking")
def session_on_the_connection(db, publish):
    with Session(db) as session:
        session.add(Entry(account=1, amount=5))
        session.commit()
    publish("booked")


@program(only="core blocking")
def commit_on_the_driver_connection(db, publish):
    publish("debited")
    cursor = db.connection.cursor()
    cursor.execute(DEBIT)
    cursor.close()
    db.connection.commit()


@program("default", only="session")
@program("no_autoflush", only="session", autoflush=False, expire_on_commit=False)
def unit_of_work(db, publish):
    db.get_one(Account, 1, with_for_update=True).balance -= 10
    db.add(Entry(account=1, amount=-10))
    publish("debited")
    return len(db.new), len(db.dirty)


@program("default", only="session")
@program("no_expiry", only="session", expire_on_commit=False)
def objects_after_commit(db, publish):
    account = db.get_one(Account, 1, populate_existing=True)
    account.balance -= 10
    publish("debited")
    db.commit()
    return sorted(vars(account).keys() & {"id", "balance"}), len(db.dirty)


@program(only="session")
def objects_after_rollback(db, publish):
    kept, dropped = Entry(account=1, amount=1), Entry(account=99, amount=2)
    db.add(kept)
    publish("booked")
    db.commit()
    try:
        db.add(dropped)
        db.commit()
    except exc.IntegrityError:
        db.rollback()
    return kept in unwrapped(db), dropped in unwrapped(db), db.scalars(select(Entry.amount)).all()


@program(only="session")
def close_after_commit(db, publish):
    try:
        db.add(Entry(account=1, amount=5))
        publish("booked")
        db.commit()
    finally:
        db.close()


def audit(session, *_):
    session.add_all([Log(line=f"entry of {each.amount}") for each in session.new if isinstance(each, Entry)])


def on(name, listener):
    return lambda sessions: event.listen(sessions, name, listener)


@program("before_commit", only="session", configure=on("before_commit", audit))
@program("before_flush", only="session", configure=on("before_flush", audit))
def audit_without_commit(db, publish):
    publish("booked")
    db.add(Entry(account=1, amount=5))


@program("before_commit", only="session", configure=on("before_commit", audit))
@program("before_flush", only="session", configure=on("before_flush", audit))
def audit_with_commits(db, publish):
    for amount in (5, 6):
        publish(f"booked {amount}")
        db.add(Entry(account=1, amount=amount))
        db.commit()


def try_to_audit(session):
    with contextlib.suppress(exc.IntegrityError):
        session.execute(text(DUPLICATE))


@program(only="session")
def listener_swallows_an_error(db, publish):
    db.execute(text(DEBIT))
    publish("debited")
    with listening(db, before_commit=try_to_audit):
        db.commit()


def send_mail(session):
    for outbox, mail in session.info.pop("mails", ()):
        outbox.append(mail)


def mail_after_commit(sessions):
    event.listen(sessions, "after_commit", send_mail)
    event.listen(sessions, "after_rollback", lambda session: session.info.pop("mails", None))


@program(only="session", configure=mail_after_commit)
def after_commit_sends_mail(db, publish):
    outbox = []
    for step, ending in ((DEBIT, db.commit), (FEE, db.rollback), (CREDIT, db.flush)):
        db.execute(text(step))
        db.info.setdefault("mails", []).append((outbox, step))
        publish(step)
        ending()
    return outbox


@program(only="session", configure=mail_after_commit)
def after_commit_survives_a_needless_rollback(db, publish):
    outbox = []
    try:
        db.execute(text(DEBIT))
        db.info.setdefault("mails", []).append((outbox, "debited"))
        publish("debited")
        db.commit()
    finally:
        db.rollback()
    return outbox


@program(only="session")
def order_of_session_events(db, publish):
    events = []
    names = ("before_commit", "before_flush", "after_flush", "after_rollback")
    with listening(db, **{name: lambda *_, name=name: events.append(name) for name in names}):
        db.add(Entry(account=1, amount=5))
        publish("booked")
        db.commit()
        db.execute(text(FEE))
        publish("charged")
        db.rollback()
    return events


@program(only="session", keeps_all=True)
def listener_publishes(db, publish):
    def announce(session, _context):
        for entry in session.new:
            publish(f"booked {entry.amount}")

    with listening(db, after_flush=announce):
        db.add(Entry(account=1, amount=5))
        db.commit()


class CountingSession(Session):
    def commit(self):
        self.info["commits"] = self.info.get("commits", 0) + 1
        super().commit()


@program(only="session", class_=CountingSession)
def subclass_overrides_commit(db, publish):
    before = db.info.get("commits", 0)
    db.add(Entry(account=1, amount=5))
    publish("booked")
    db.commit()
    return db.info.get("commits", 0) - before


@program(only="session blocking")
def raw_cursor_then_failed_statistics(db, publish):
    db.connection().connection.cursor().execute(DEBIT)
    db.commit()
    publish("debited")
    try:
        db.execute(text(DUPLICATE))
    except exc.IntegrityError:
        db.rollback()


# A bound session has no guard.
@program(only="session blocking", not_in="bound")
def rollback_of_the_drivers_connection(db, publish):
    raw = db.connection().connection.driver_connection
    raw.cursor().execute(DEBIT)
    publish("debited")
    raw.rollback()


@program(only="session", configure=on("before_commit", audit))
def audit_of_objects_after_the_last_commit(db, publish):
    db.add(Entry(account=1, amount=5))
    db.commit()
    db.add(Entry(account=2, amount=6))
    publish("booked")
