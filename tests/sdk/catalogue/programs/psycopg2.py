"""Programs for psycopg2."""

import contextlib
import io
import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg2
from psycopg2 import extensions, extras, sql

from tests.sdk.catalogue.programs import BALANCES, CREDIT, DEBIT, DUPLICATE, FEE, execute, program
from tests.sdk.catalogue.programs.steps import publish_and_fail_to_count


class DefaultFactoryConnection(extensions.connection):
    def cursor(self, *arguments, **options):
        options.setdefault("cursor_factory", extras.RealDictCursor)
        return super().cursor(*arguments, **options)


class FixedFactoryConnection(extensions.connection):
    def cursor(self, name=None):
        return super().cursor(name, cursor_factory=extras.NamedTupleCursor)


class KeywordFactoryConnection(extensions.connection):
    def cursor(self, *arguments, cursor_factory=extras.DictCursor, **options):
        return super().cursor(*arguments, cursor_factory=cursor_factory, **options)


class PlainConnection(extensions.connection):
    pass


@program("dict_cursor", cursor_factory=extras.RealDictCursor)
@program("dict_connection", connection_factory=extras.DictConnection)
@program("real_dict_connection", connection_factory=extras.RealDictConnection)
@program("named_tuple_connection", connection_factory=extras.NamedTupleConnection)
@program("default_factory", connection_factory=DefaultFactoryConnection)
@program("keyword_factory", connection_factory=KeywordFactoryConnection)
@program("fixed_factory", connection_factory=FixedFactoryConnection)
def rows(db, publish):
    with db.cursor() as cursor:
        cursor.execute(DEBIT + " RETURNING balance")
        row = cursor.fetchone()
    publish("debited")
    return type(row).__name__, row


@program("plain")
@program("default_factory", connection_factory=DefaultFactoryConnection)
def cursor_factory_of_one_cursor(db, publish):
    with db.cursor(cursor_factory=extras.DictCursor) as cursor:
        cursor.execute(DEBIT + " RETURNING balance")
        publish("debited")
        return cursor.fetchone()["balance"], isinstance(cursor, extras.DictCursor), db.cursor_factory


LOG = io.StringIO()


@program(connection_factory=extras.LoggingConnection, configure=lambda db: db.initialize(LOG), keeps_all=True)
def logging_connection(db, publish):
    execute(db, FEE)
    start = LOG.tell()
    execute(db, DEBIT)
    publish("debited")
    execute(db, CREDIT)
    return LOG.getvalue()[start:]


def session(**settings):
    return lambda db: db.set_session(**settings)


@program("serializable", configure=session(isolation_level="SERIALIZABLE", readonly=False, deferrable=False))
@program("autocommit", configure=session(autocommit=True))
@program("autocommit_serializable", configure=session(isolation_level="SERIALIZABLE", autocommit=True))
def session_settings(db, publish):
    execute(db, DEBIT)
    publish("debited")
    return db.isolation_level, db.readonly, db.deferrable, execute(db, "SHOW transaction_isolation")


@program()
def read_only_session_after_commit(db, publish):
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    db.readonly = True
    report = execute(db, BALANCES)
    db.rollback()
    db.readonly = None
    return report


@program("plain")
@program("subclass", connection_factory=PlainConnection)
@program("autocommit", configure=session(autocommit=True))
def with_connection(db, publish):
    with db, db.cursor() as cursor:
        cursor.execute(DEBIT)
        publish("debited")
    with contextlib.suppress(psycopg2.IntegrityError), db, db.cursor() as cursor:
        cursor.execute(FEE)
        publish("charged")
        cursor.execute(DUPLICATE)


@program()
def register_uuid(db, publish):
    extras.register_uuid(conn_or_curs=db)
    execute(db, DEBIT)
    publish("debited")
    db.commit()
    return execute(db, "SELECT %s", [uuid.UUID(int=7)])


@program()
def register_type_after_commit(db, publish):
    execute(db, DEBIT)
    db.commit()
    extensions.register_type(extensions.new_type((1700,), "FLOAT", lambda text, _: text and float(text)), db)
    extras.register_default_jsonb(db, loads=str)
    publish("debited")
    return execute(db, "SELECT 1.5, '[1]'::jsonb"), isinstance(db, extensions.connection)


@program()
def composed_statements(db, publish):
    statement = sql.SQL("UPDATE {} SET balance = balance - {}").format(sql.Identifier("account"), sql.Literal(1))
    execute(db, statement)
    publish("charged")
    db.commit()
    return statement.as_string(db), extensions.quote_ident("log", db)


@program()
def batch_helpers(db, publish):
    with db.cursor() as cursor:
        extras.execute_values(cursor, "INSERT INTO entry (account, amount) VALUES %s", [(1, 5), (2, 6)])
        extras.execute_batch(cursor, "INSERT INTO log (line) VALUES (%s)", [["a; COMMIT"], ["b\\"]])
        cursor.callproc("debit", [10])
        publish("imported")
        return cursor.fetchall()


@program()
def copy(db, publish):
    exported = io.StringIO()
    with db.cursor() as cursor:
        cursor.copy_from(io.StringIO("1\t5\n2\t6\n"), "entry", columns=("account", "amount"))
        publish("imported")
        cursor.copy_expert("COPY (SELECT account, amount FROM entry ORDER BY id) TO STDOUT WITH CSV", exported)
    return exported.getvalue()


@program()
def copy_then_failed_statistics(db, publish):
    db.cursor().copy_from(io.StringIO("1\t5\n"), "entry", columns=("account", "amount"))
    publish_and_fail_to_count(db, publish)


@program()
def large_object(db, publish):
    document = db.lobject(mode="w")
    document.write("receipt")
    document.close()
    publish("stored")
    return db.lobject(document.oid).read()


@program()
def threads_share_the_connection(db, publish):
    def charge(_):
        execute(db, FEE)
        publish("charged")

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(charge, range(40)))


@program()
def two_phase_error_on_another_connection(db, publish):
    execute(db, DEBIT)
    publish("debited")
    with contextlib.closing(psycopg2.connect(db.dsn)) as other:
        other.tpc_begin("report")
        try:
            other.commit()
        except psycopg2.ProgrammingError as error:
            return str(error)
