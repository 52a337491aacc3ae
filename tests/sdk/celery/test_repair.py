"""`reconcile --repair` on a Celery queue repeats only the inbox tasks that were lost."""

import pytest
from celery.worker.state import revoked
from sqlalchemy import text

from tallymq.celery import InboxTask
from tallymq.celery.request import InboxRequest
from tests.support.sdk.banks import ask, balance
from tests.support.sdk.celery import DEBIT
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture
def repair(shop_client, path):
    def run(**options):
        wait_for("the acknowledgements", lambda: not shop_client.admin.describe_group("celery").lag)
        return shop_client.admin.reconcile("celery", "celery.celery", inbox=f"sqlite:///{path}", repair=True, **options)

    return run


def rows(path):
    return {each for (each,) in ask(path, "SELECT message_id FROM tallymq_inbox")}


def lose(sessions, ids):
    with sessions.begin() as session:
        session.execute(text("DELETE FROM tallymq_inbox WHERE message_id = :id"), [{"id": each} for each in ids])


@pytest.mark.long
def test_plain_and_revoked_tasks_are_not_run_again(shop, repair, path):
    @shop.app.task(name="mail", shared=False)
    def mail():
        pass

    debit = shop.debit()
    shop.app.send_task("debit")
    shop.finish(1)
    revoked.add(debit.delay().id)
    message = shop.take()
    assert InboxRequest(message, on_ack=lambda *_: message.ack(), app=shop.app, task=debit).revoked()
    kept = rows(path)
    mail.delay()
    for name in ("mail", "debit"):
        shop.app.send_task(name)
    shop.finish(3)
    lose(shop.sessions, rows(path) - kept)
    found = repair()
    assert (found.repaired, shop.take().headers["task"]) == (1, "debit")
    assert sum(each.messages for each in found.unchecked if each.reason == "no_inbox") == 2


@pytest.mark.long
def test_the_task_that_a_repaired_task_sends_again_does_not_run_twice(shop, repair, path):
    debit = shop.debit()

    @shop.app.task(base=InboxTask, name="order", shared=False)
    def order():
        debit.delay(retries=0)
        debit.delay(retries=1)

    order.delay()
    shop.finish(1)
    of_order = rows(path)
    shop.finish(3)
    lose(shop.sessions, of_order)
    assert repair().repaired == 1
    shop.finish(3)
    assert (balance(path), repair().lost) == (998, 0)


def test_the_task_that_a_reapplied_task_sends_again_does_not_run(shop, shop_client, path):
    debit = shop.debit()

    @shop.app.task(base=InboxTask, name="order", shared=False)
    def order():
        debit.delay()

    order.delay()
    shop.finish(2)
    wait_for("the acknowledgements", lambda: not shop_client.admin.describe_group("celery").lag)
    shop_client.admin.reset_group("celery", "celery.celery", to="earliest", reapply=True)
    # The first debit is in the same queue, so it is reapplied too. The third message is its copy.
    shop.finish(3)
    assert balance(path) == 998


def test_a_copy_that_follows_the_replay_of_a_lost_task_does_not_run(shop, shop_client, repair, path):
    debit = shop.debit()

    @shop.app.task(base=InboxTask, name="order", shared=False)
    def order():
        debit.delay()

    order.delay()
    shop.finish(2)
    wait_for("the acknowledgements", lambda: not shop_client.admin.describe_group("celery").lag)
    lose(shop.sessions, rows(path))
    (queue,) = [each.queue for each in shop_client.admin.describe_topic("celery.celery").queues if each.next_offset]
    shop_client.admin.reset_group("celery", "celery.celery", queue=queue, offset=1, reapply=True)
    shop.finish(1)
    reapplied = balance(path)
    assert repair().repaired == 1
    shop.finish(2)
    assert balance(path) == reapplied


@pytest.mark.parametrize("how", ["delay", "retry"])
def test_a_repaired_task_is_held_rather_than_send_a_plain_task_again(shop, repair, memory_broker, path, how):
    retries = []

    @shop.app.task(name="mail", shared=False)
    def mail():
        pass

    @shop.app.task(base=InboxTask, bind=True, name="order", shared=False)
    def order(task):
        task.db.execute(DEBIT)
        if retries:
            raise task.retry(countdown=retries.pop())
        mail.delay()

    order.delay()
    shop.finish(2)
    lose(shop.sessions, rows(path))
    assert repair().repaired == 1
    if how == "retry":
        retries.append(0)
        shop.finish(1)
    failure = shop.run(message := shop.take()).retval
    InboxRequest(message, app=shop.app, task=order).on_failure(failure)
    (letter,) = wait_for("the dead letter", lambda: memory_broker.dead_letters("celery.celery", "celery"))
    assert (letter.reason.partition(":")[0], balance(path)) == ("repair held", 999)
    assert repair(skip_held=True).repaired == 1
    retries.append(0)
    shop.finish(2)
    assert (balance(path), repair().lost, shop.sent()) == (998, 0, [])


@pytest.mark.long
@pytest.mark.parametrize("how", ["chain", "link"])
def test_a_repair_applies_each_task_of_a_canvas_once_and_holds_none(shop, repair, path, how):
    debit = shop.debit()
    (debit.si(1) | debit.si() if how == "chain" else debit.si(1).set(link=debit.si())).delay()
    shop.finish(3)
    lose(shop.sessions, rows(path))
    assert repair().repaired == 3
    shop.finish(4)
    assert (balance(path), repair().lost, shop.sent()) == (996, 0, [])


def test_a_chain_that_only_the_repair_starts_is_held_also_after_a_retry(shop, repair, path):
    debit, chains = shop.debit(), []

    @shop.app.task(base=InboxTask, name="order", shared=False)
    def order():
        for each in chains:
            each.delay()

    order.delay()
    shop.finish(1)
    lose(shop.sessions, rows(path))
    chains.append(debit.si(1) | debit.si())
    assert repair().repaired == 1
    shop.finish(2)
    assert "repair held" in str(shop.run(shop.take()).retval)
    assert balance(path) == 1_000


def test_a_task_that_runs_again_for_its_savepoint_sends_under_the_same_ids(shop, repair, path):
    debit = shop.debit()

    @shop.app.task(base=InboxTask, bind=True, name="order", shared=False)
    def order(task):
        debit.delay()
        task.db.rollback()
        debit.delay()

    order.delay()
    shop.finish(1)
    of_order = rows(path)
    shop.finish(1)
    lose(shop.sessions, of_order)
    assert repair().repaired == 1
    shop.finish(2)
    assert balance(path) == 999
