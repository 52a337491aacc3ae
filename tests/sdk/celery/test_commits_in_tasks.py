"""Tasks that commit, roll back, close or leave open their SQLAlchemy session."""

from contextlib import suppress

import pytest
from sqlalchemy import create_engine, event, text
from sqlalchemy.orm import scoped_session, sessionmaker

from tallymq import Tally
from tallymq.celery import InboxTask
from tests.support.sdk.adapters import new_sessions_read_only, postgres_bank
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.celery import DEBIT, Base, Order, Shop

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture
def is_scoped():
    return True


@pytest.fixture
def shop(memory_broker, path, is_scoped):
    engine = create_engine(f"sqlite:///{path}")
    sessions = scoped_session(sessionmaker(engine)) if is_scoped else sessionmaker(engine)
    with Tally(memory_broker.url, group="shop", checker=engine) as tally:
        made = Shop(memory_broker, tally, sessions)

        @made.app.task(base=InboxTask, bind=True, name="steps", shared=False)
        def steps(task, names):
            db = sessions if is_scoped else task.db

            def block():
                with task.db:
                    db.execute(DEBIT)
                    db.commit()

            own = {"debit": lambda: db.execute(DEBIT), "pay": lambda: made.app.send_task("pay"), "with": block}
            for name in names.split():
                if name == "raise":
                    raise KeyError
                (own.get(name) or getattr(db, name))()

        with made.app, made.connection:
            yield made
    engine.dispose()


@pytest.mark.parametrize(
    ("is_scoped", "steps", "kept"),
    [
        (False, "rollback pay debit", 1),
        (True, "debit pay rollback debit pay commit", 1),
        (True, "rollback pay raise", 0),
        (False, "debit commit pay raise", 0),
        (False, "with pay", 1),
        (False, "debit reset pay", 0),
        (False, "debit invalidate pay", 0),
        (True, "debit pay commit remove debit pay commit", 2),
    ],
)
def test_the_rows_and_tasks_of_an_inbox_task_agree(shop, path, steps, kept):
    shop.app.tasks["steps"].delay(steps)
    shop.run(shop.finish(1))
    assert (balance(path), shop.sent()) == (1_000 - kept, ["pay"] * kept)


@pytest.mark.parametrize(("is_scoped", "is_eager"), [(True, False), (False, True)])
def test_an_inbox_task_that_runs_in_its_callers_transaction_is_a_savepoint(shop, path, is_eager):
    task, session = shop.app.tasks["steps"], shop.sessions()
    run = (lambda steps: task.apply([steps], throw=True)) if is_eager else task
    for end in (session.rollback, session.commit):
        session.execute(DEBIT)
        run("debit pay rollback debit pay commit")
        with suppress(KeyError):
            run("debit pay commit raise")
        end()
    assert (balance(path), shop.sent()) == (998, ["pay"])


@pytest.fixture
def fail_inside_removed_savepoints(shop):
    @shop.app.task(base=InboxTask, bind=True, name="nest", shared=False)
    def nest(task, depth):
        task.db.execute(DEBIT)
        task.db.execute(text("SAVEPOINT mine"))
        for _ in range(depth):
            task.db.begin_nested()
            task.db.execute(DEBIT)
        task.db.execute(text("ROLLBACK TO mine"))
        raise KeyError

    return nest


def test_a_task_that_fails_inside_removed_savepoints_returns_its_connection(shop, path, fail_inside_removed_savepoints):
    fail_inside_removed_savepoints.delay(3)
    shop.finish(1)
    assert shop.sessions.bind.pool.checkedout() == 0
    assert balance(path) == 1_000


@pytest.mark.parametrize("depth", [1, 3])
def test_a_failed_task_is_undone_despite_removed_savepoints(shop, path, fail_inside_removed_savepoints, depth):
    shop.sessions.execute(DEBIT)
    with pytest.raises(KeyError):
        fail_inside_removed_savepoints(depth)
    shop.sessions.commit()
    assert balance(path) == 999


def test_before_commit_listeners_see_the_objects_of_a_task_in_its_callers_transaction(shop):
    @shop.app.task(base=InboxTask, bind=True, name="order", shared=False)
    def order(task):
        task.db.add(Order())

    seen = []
    Base.metadata.create_all(shop.sessions.bind)
    event.listen(shop.sessions, "before_commit", lambda session: seen.extend(map(type, session.new)))
    shop.sessions.execute(DEBIT)
    order()
    shop.sessions.commit()
    assert seen == [Order]


def test_a_task_that_only_reads_sends_its_tasks_although_it_leaves_its_session_open(shop):
    @shop.app.task(name="remind", shared=False)
    def remind():
        shop.sessions.scalar(text("SELECT balance FROM account"))
        shop.app.send_task("mail")

    remind.delay()
    shop.finish(1)
    assert shop.sent() == ["mail"]


def test_a_direct_call_keeps_the_objects_of_its_callers_scoped_session(shop, path):
    Base.metadata.create_all(shop.sessions.bind)
    shop.sessions.add(order := Order())
    shop.sessions.commit()
    assert not order.paid
    shop.app.tasks["steps"]("debit")
    order.paid = True
    shop.sessions.commit()
    assert (balance(path), ask(path, "SELECT paid FROM orders")) == (999, [(1,)])


def test_a_task_whose_body_does_not_run_fails(shop):
    @shop.app.task(base=InboxTask, name="lazy", shared=False)
    async def lazy():
        pass

    with pytest.raises(TypeError, match="returned a coroutine"):
        lazy()


@pytest.mark.needs_postgres
def test_a_worker_leaves_the_old_primary(memory_broker, postgres):
    bank = postgres_bank(postgres)
    bank.prepare()
    engine = create_engine(bank.url("psycopg"))
    with new_sessions_read_only(bank):
        engine.connect().close()
    with Tally(memory_broker.url, group="shop", checker=bank.url()) as tally:
        shop = Shop(memory_broker, tally, sessionmaker(engine))

        @shop.app.task(base=InboxTask, bind=True, name="debit", shared=False)
        def debit(task):
            task.db.execute(DEBIT)

        with shop.app, shop.connection:
            debit.delay()
            message = shop.take()
            shop.run(message)
            assert bank.balance() == 1_000
            shop.run(message)
    engine.dispose()
    assert bank.balance() == 999
