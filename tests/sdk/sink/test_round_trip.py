"""Generated rows of each common type arrive equal, from a trigger in any database, from Python and from JavaScript."""

import itertools
import json
import random
import re
import struct
import subprocess
import uuid
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple

import pytest

from tallymq._base.encoding import encode_body
from tests.support.sdk.sink import MARKS, read, running

WORDS = ["", "NULL", "null", "true", "12", "0.50", "1e3", "{a,b}", '"', "\\", "'", "%s", " x y", "é", "😀", "\n", "[]"]
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
JAVASCRIPT = """
const make = {date: (v) => new Date(v), bytes: (v) => Buffer.from(v, "hex")};
for (const row of JSON.parse(require("fs").readFileSync(0, "utf8"))) {
  const fields = Object.entries(row).map(([name, [kind, value]]) => [name, kind ? make[kind](value) : value]);
  console.log(JSON.stringify(Object.fromEntries(fields)));
}
"""


def words(rng):
    return "".join(rng.choices(WORDS, k=rng.choice([1, 1, 3])))


def document(rng, depth=0):
    makers = [
        lambda: words(rng),
        lambda: rng.random() < 0.5,
        lambda: rng.randrange(-99, 99),
        lambda: rng.randrange(99) / 8,
    ]
    if depth < 2:
        makers += [lambda: [document(rng, depth + 1), None], lambda: {words(rng): document(rng, depth + 1)}]
    return rng.choice(makers)()


def instant(rng):
    # Half of them are near a change of the servers' clocks.
    near = datetime(2031, *rng.choice([(3, 9), (11, 2)]), tzinfo=UTC) + timedelta(
        microseconds=rng.randrange(8 * 3600 * 10**6)
    )
    return rng.choice([near, EPOCH + timedelta(days=1, microseconds=rng.randrange(2 * 10**15))])


def double(rng):
    (number,) = struct.unpack("d", rng.randbytes(8))
    return rng.choice([number if number - number == 0 else 0.0, rng.random(), rng.randrange(10**9) / 100])


def utc(value):
    moment = datetime.fromisoformat(str(value))
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def duration(value):
    """SQLite keeps the sender's text: a clock with or without days, or Python's ISO 8601."""
    if isinstance(value, timedelta):
        return value
    if mixed := re.fullmatch(r"\+0-0 (\S+) \+?(.+)", str(value)):
        return timedelta(days=int(mixed[1])) + duration(mixed[2])
    found = re.fullmatch(r"(-?)P?(?:(\d+)(?:D| ))?T?(?:(\d+):(\d+):)?([\d.]+)S?", str(value))
    days, hours, minutes, seconds = (float(each or 0) for each in found.groups()[1:])
    return timedelta(days=days, hours=hours, minutes=minutes, seconds=seconds) * (-1 if found[1] else 1)


def loaded(value):
    return json.loads(value) if isinstance(value, str) else value


def bits(value):
    if isinstance(value, bytes):
        return f"{value[0]:08b}"
    return value


class Type(NamedTuple):
    """A kind of value, with the usual column for it in each database."""

    postgresql: str
    mysql: str
    sqlite: str
    generate: Callable[[random.Random], Any]
    canonical: Callable[[Any], Any] = lambda value: value
    """Makes a generated value equal to what any driver reads for it."""
    mariadb: str = ""

    def column(self, product):
        return getattr(self, product) or self.mysql


TYPES = {
    "small": Type("smallint", "smallint", "smallint", lambda rng: rng.randrange(-(2**15), 2**15)),
    "large": Type("bigint", "bigint", "integer", lambda rng: rng.randrange(-(2**63), 2**63)),
    "huge": Type("numeric(20)", "bigint unsigned", "text", lambda rng: rng.randrange(2**64), int),
    "exact": Type(
        "numeric(27,9)",
        "decimal(27,9)",
        "text",
        lambda rng: Decimal(rng.randrange(-(10**27), 10**27)).scaleb(-9),
        Decimal,
    ),
    "price": Type(
        "numeric(9,2)",
        "decimal(9,2)",
        "decimal(9,2)",
        lambda rng: Decimal(rng.randrange(10**9)).scaleb(-2),
        lambda value: Decimal(str(value)),
    ),
    "wide": Type("double precision", "double", "real", double),
    "narrow": Type("real", "float", "float", lambda rng: rng.randrange(-(2**21), 2**21) / 2),
    "flag": Type("boolean", "boolean", "boolean", lambda rng: rng.random() < 0.5),
    "note": Type("text", "text", "text", words),
    "code": Type("char(4)", "char(4)", "char(4)", lambda rng: f"{rng.randrange(10**4):04}"),
    "label": Type("mood", "enum('2','1','calm')", "text", lambda rng: rng.choice(["1", "2", "calm"])),
    "labels": Type("varchar(9)", "set('2','1')", "varchar(9)", lambda rng: rng.choice(["", "1", "2", "2,1"])),
    "ident": Type("uuid", "char(36)", "uuid", lambda rng: uuid.UUID(bytes=rng.randbytes(16), version=4), str, "uuid"),
    "host": Type("inet", "varchar(45)", "text", lambda rng: f"2001:db8::{rng.randrange(1, 2**16):x}", str, "inet6"),
    "born": Type("smallint", "year", "int", lambda rng: rng.randrange(1901, 2156)),
    "due": Type(
        "date",
        "date",
        "date",
        lambda rng: date.fromordinal(rng.randrange(400_000, 3_000_000)),
        lambda value: str(value)[:10],
    ),
    "wall": Type("timestamp", "datetime(6)", "datetime", lambda rng: instant(rng).replace(tzinfo=None), utc),
    "moment": Type(
        "timestamptz",
        "timestamp(6) null",
        "timestamp",
        lambda rng: instant(rng).astimezone(timezone(timedelta(minutes=15 * rng.randrange(-48, 56)))),
        utc,
    ),
    "clock": Type("time", "time(6)", "time", lambda rng: instant(rng).time(), duration),
    "span": Type(
        "interval", "time(6)", "text", lambda rng: timedelta(microseconds=rng.randrange(-(10**12), 10**12)), duration
    ),
    "doc": Type("jsonb", "json", "json", document),
    "tags": Type(
        "text[]", "json", "json", lambda rng: [rng.choice([words(rng), None]) for _ in range(rng.randrange(4))], loaded
    ),
    "grid": Type("integer[]", "json", "json", lambda rng: [[rng.randrange(9), None], [1, rng.randrange(9)]], loaded),
    "raw": Type("bytea", "blob", "blob", lambda rng: rng.randbytes(rng.choice([0, 1, 100])), bytes),
    "mask": Type("bit(8)", "bit(8)", "text", lambda rng: f"{rng.randrange(256):08b}", bits),
}
DOCUMENTS = ("doc", "tags", "grid")


def generated(seed, count, *, in_milliseconds):
    def value(kind):
        made = kind.generate(rng)
        if in_milliseconds and isinstance(made, datetime):
            made = made.replace(microsecond=made.microsecond // 1000 * 1000)
        return None if rng.random() < 0.1 else made

    rng = random.Random(seed)
    return [{"n": n} | {name: value(kind) for name, kind in TYPES.items()} for n in range(count)]


def create(db, product, table):
    columns = ", ".join(f"{name} {kind.column(product)}" for name, kind in TYPES.items())
    db.do(f"DROP TABLE IF EXISTS {table}", f"CREATE TABLE {table} (n INT PRIMARY KEY, {columns})")


def clock(value):
    seconds, microseconds = divmod(abs(value) // timedelta(microseconds=1), 10**6)
    return f"{'-' * (value.days < 0)}{seconds // 3600}:{seconds // 60 % 60:02}:{seconds % 60:02}.{microseconds:06}"


def native(dialect, name, value):
    """Return the parameter with which an application would insert a value."""
    if value is None or (dialect == "postgresql" and name != "doc"):
        return value
    if name in DOCUMENTS:
        return json.dumps(value)
    if dialect == "mysql" and name == "moment":
        return value.astimezone(timezone(timedelta(hours=3)))
    if dialect == "mysql" and name == "mask":
        return int(value, 2)
    if isinstance(value, timedelta):
        return clock(value)
    return str(value) if name == "huge" or isinstance(value, (Decimal, date, time, uuid.UUID)) else value


def trigger(product):
    """Return the triggers of the guides to the relay and to the sink."""
    insert = "INSERT INTO tallymq_messages (topic, message_key, body) VALUES ('rows', NEW.n, {})"
    start = "CREATE TRIGGER publish AFTER INSERT ON source FOR EACH ROW"
    if product == "postgresql":
        body = f"BEGIN {insert.format('to_jsonb(NEW)')}; RETURN NULL; END"
        function = f"CREATE OR REPLACE FUNCTION publish() RETURNS trigger LANGUAGE plpgsql AS $$ {body} $$"
        return [function, f"{start} EXECUTE FUNCTION publish()"]
    if product == "sqlite":
        special = dict.fromkeys(DOCUMENTS, "json({0})") | {
            "raw": "iif({0} IS NULL, NULL, '\\x' || hex({0}))",
            "wide": "json(iif({0} IS NULL, NULL, printf('%!.18e', {0})))",
        }
    else:
        special = dict.fromkeys(DOCUMENTS, "JSON_EXTRACT({0}, '$')") | {
            "raw": "CONCAT(CHAR(92 USING utf8mb4), 'x', HEX({0}))",
            "narrow": "CAST({0} AS DOUBLE)",
            "span": "CAST({0} AS CHAR)",
            "mask": "LPAD(BIN({0}), 8, '0')",
            "moment": "CONCAT(TIMESTAMP '1970-01-01 00:00:00' + INTERVAL UNIX_TIMESTAMP({0}) SECOND, 'Z')",
        }
    pairs = ", ".join(f"'{name}', {special.get(name, '{0}').format(f'NEW.{name}')}" for name in ("n", *TYPES))
    return [f"{start} BEGIN {insert.format(f'json_object({pairs})')}; END"]


def from_trigger(db, product, rows):
    create(db, product, "source")
    settings = ["SET time_zone = '+03:00', sql_mode = 'STRICT_ALL_TABLES'"] * (db.dialect == "mysql")
    marks = ", ".join("?" if db.dialect == "sqlite" else "%s" for _ in rows[0])
    with closing(db.connect()) as connection:
        cursor = connection.cursor()
        for sql in (*settings, "DELETE FROM tallymq_messages", *trigger(product)):
            cursor.execute(sql)
        for row in rows:
            cursor.execute(f"INSERT INTO source VALUES ({marks})", [native(db.dialect, *each) for each in row.items()])
        connection.commit()
    return [body for (body,) in db.ask("SELECT body FROM tallymq_messages ORDER BY id")]


def from_python(rows):
    """The client has no encoding for bytes, so the program chooses one."""
    return [
        encode_body(row, lambda value: f"\\x{value.hex()}" if isinstance(value, bytes) else value)[0].decode()
        for row in rows
    ]


def from_javascript(rows):
    def tagged(name, value):
        if isinstance(value, date):
            return "date", (utc(value) - EPOCH) // timedelta(milliseconds=1)
        if isinstance(value, bytes):
            return "bytes", value.hex()
        if isinstance(value, timedelta):
            return "", clock(value)
        # Drivers for Node.js hand out these as strings.
        is_text = value is not None and (name in ("large", "huge") or isinstance(value, (Decimal, time, uuid.UUID)))
        return "", str(value) if is_text else value

    given = json.dumps([{name: tagged(name, value) for name, value in row.items()} for row in rows])
    ran = subprocess.run(["node", "-e", JAVASCRIPT], input=given.encode(), capture_output=True, check=True, timeout=120)
    return ran.stdout.decode().split("\n")[:-1]


def differences(db, rows):
    found, columns = [], ", ".join(TYPES)
    if db.dialect == "postgresql":
        # psycopg 3.2.0 misreads a negative interval of more than 24 hours, unless the days stand apart.
        columns = columns.replace("span", "justify_hours(span)")
    elif db.dialect == "mysql":
        # The server prints only six digits of a FLOAT.
        columns = columns.replace("narrow", "CAST(narrow AS DOUBLE)")
    for row, stored in zip(rows, read(db, f"SELECT {columns} FROM t ORDER BY n"), strict=True):
        for (name, kind), value in zip(TYPES.items(), stored, strict=True):
            arrived = loaded(value) if name == "doc" and db.dialect != "postgresql" else value
            pair = [None if each is None else kind.canonical(each) for each in (row[name], arrived)]
            # True == 1, but not in JSON.
            if pair[0] != pair[1] or (name == "doc" and isinstance(pair[0], bool) != isinstance(pair[1], bool)):
                found.append(f"row {row['n']}, {name}: {row[name]!r} became {value!r}")
    return found


SENDERS = MARKS | {"python": [], "javascript": [pytest.mark.needs_node]}
SAMPLE = [
    ("postgresql", "mariadb"),
    ("mariadb", "postgresql"),
    ("sqlite", "postgresql"),
    ("python", "sqlite"),
    ("javascript", "mariadb"),
]


def pairs(count, chosen, mark):
    return [pytest.param(*each, count, marks=[mark, *SENDERS[each[0]], *MARKS[each[1]]]) for each in chosen]


@pytest.mark.parametrize(
    ("sender", "product", "count"),
    pairs(30, SAMPLE, pytest.mark.long) + pairs(1_000, itertools.product(SENDERS, MARKS), pytest.mark.soak),
)
def test_a_row_arrives_equal(sink_databases, product, sender, count):
    rows = generated(f"{sender} {product} {count}", count, in_milliseconds=sender == "javascript")
    if sender in MARKS:
        bodies = from_trigger(sink_databases(sender), sender, rows)
    else:
        bodies = from_python(rows) if sender == "python" else from_javascript(rows)
    db, values = sink_databases(product), [f":{name}?" for name in TYPES]
    update = f"UPDATE t SET {', '.join(f'{name} = :{name}?' for name in TYPES)} WHERE n = :n"
    for statements in (
        [],
        [f"INSERT INTO t VALUES (:n, {', '.join(values)})"],
        ["INSERT INTO t (n) VALUES (:n)", update],
    ):
        create(db, product, "t")
        with running(db, *statements) as sink:
            sink.apply(*bodies)
        wrong = differences(db, rows)
        assert not wrong, "\n".join([f"{len(wrong)} differences with {statements}", *wrong[:10]])
