"""Programs for Django. On the bare driver each runs inside `transaction.atomic()`."""

import contextlib
from importlib import import_module

from django.db import IntegrityError, connection, connections, transaction
from django.db.models import F, signals
from django.test.utils import CaptureQueriesContext
from django.utils.functional import SimpleLazyObject

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, FEE, execute, program

models = SimpleLazyObject(lambda: import_module("tests.sdk.catalogue.programs.django_models"))


def add(account, amount):
    return models.Account.objects.filter(pk=account).update(balance=F("balance") + amount)


@program("default")
@program("on_django_db_connection", proxy=True)
@program("immediate", only="sqlite", transaction_mode="IMMEDIATE")
@program("server_side_binding", only="postgresql", server_side_binding=True)
@program("serializable", only="mysql", isolation_level="serializable")
def transfer(db, publish):
    account = models.Account.objects.select_for_update().get(pk=1)
    account.balance -= 10
    account.save()
    publish("transferred")
    return add(2, 10), list(models.Account.objects.order_by("pk").values())


@program(raises="no such customer")
def exception(db, publish):
    add(1, -10)
    publish("debited")
    raise LookupError("no such customer")


@program()
def raw_cursors(db, publish):
    with connection.cursor() as cursor:
        cursor.execute(DEBIT)
        cursor.executemany("INSERT INTO entry (account, amount) VALUES (%s, %s)", [(1, 5), (2, 6)])
    publish("debited")
    return execute(db, BALANCES), connection.vendor, connection.in_atomic_block, type(connections["default"])


@program()
def bulk_operations(db, publish):
    models.Entry.objects.bulk_create([models.Entry(account=1, amount=amount) for amount in (5, 6)])
    _, created = models.Account.objects.get_or_create(pk=4, defaults={"balance": 0})
    models.Account.objects.update_or_create(pk=3, defaults={"balance": 7})
    publish("imported")
    return created, models.Entry.objects.filter(amount=5).delete()


@program()
def nested_blocks(db, publish):
    with transaction.atomic():
        add(1, -10)
        publish("debited")
        with contextlib.suppress(IntegrityError), transaction.atomic():
            publish("opened")
            models.Account.objects.create(pk=1, balance=0)
    with transaction.atomic():
        add(3, -1)
        publish("charged")
        transaction.set_rollback(True)


@program()
def manual_savepoints(db, publish):
    add(1, -10)
    publish("debited")
    savepoint = transaction.savepoint()
    add(3, -1)
    publish("charged")
    transaction.savepoint_rollback(savepoint)
    savepoint = transaction.savepoint()
    publish("done")
    transaction.savepoint_commit(savepoint)


@program()
def set_rollback(db, publish):
    add(1, -10)
    publish("debited")
    transaction.set_rollback(True)


@program()
def order_of_on_commit(db, publish):
    events = []
    transaction.on_commit(lambda: events.append("first"))
    add(1, -10)
    publish("debited")
    with contextlib.suppress(LookupError), transaction.atomic():
        transaction.on_commit(lambda: events.append("rolled back"))
        raise LookupError
    with transaction.atomic():
        transaction.on_commit(lambda: events.append(f"second, in a block: {connection.in_atomic_block}"))
    events.append("returned")
    return events


@program()
def on_commit_writes(db, publish):
    add(1, -10)
    publish("debited")
    transaction.on_commit(lambda: models.Entry.objects.create(account=1, amount=-10))


@program()
def signal_publishes(db, publish):
    def announce(instance, **_):
        publish(f"booked {instance.amount}")

    signals.post_save.connect(announce, models.Entry)
    try:
        models.Entry.objects.create(account=1, amount=5)
    finally:
        signals.post_save.disconnect(announce, models.Entry)


@program(keeps_all=True)
def iterator(db, publish):
    for invoice in models.Invoice.objects.order_by("pk").iterator(chunk_size=5):
        publish(f"invoice {invoice.pk}")


@program(keeps_all=True)
def execute_wrapper_and_query_log(db, publish):
    statements = []

    def note(run, sql, *others):
        statements.append(sql)
        return run(sql, *others)

    execute(db, FEE)
    with connection.execute_wrapper(note), CaptureQueriesContext(connection) as queries:
        execute(db, DEBIT)
        publish("debited")
        execute(db, CREDIT)
    return statements, len(queries)


@program()
def commit_statement(db, publish):
    execute(db, DEBIT)
    publish("debited")
    execute(db, "COMMIT")


@program()
def ddl(db, publish):
    add(1, -10)
    publish("debited")
    execute(db, "CREATE TABLE IF NOT EXISTS log (line text)")


@program(only="postgresql")
def script_with_transaction(db, publish):
    publish("transferred")
    execute(db, f"BEGIN; {DEBIT}; {CREDIT}; COMMIT;")


@program(only="postgresql")
def copy_and_function(db, publish):
    with connection.cursor() as cursor:
        with cursor.copy("COPY entry (account, amount) FROM STDIN") as copy:
            copy.write_row((1, 5))
        publish("imported")
        cursor.callproc("debit", [10])
        return cursor.fetchall()


@program(only="postgresql")
def set_and_reset_all(db, publish):
    execute(db, "SET work_mem = '8MB'")
    publish("debited")
    execute(db, "RESET ALL")
    execute(db, "SET lock_timeout = '7s'")


@program(only="mysql")
def procedure(db, publish):
    with connection.cursor() as cursor:
        cursor.callproc("credit", [10])
        total = cursor.fetchall()
    publish("credited")
    return total
