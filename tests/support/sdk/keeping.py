"""A sender that keeps its shipped rows."""

import contextlib
import sqlite3
import tempfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from tallymq import Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._outbox import keeping, packing
from tallymq._relay import resend
from tallymq.databases import schema
from tests.support.sdk.relay import Db
from tests.support.waiting import WAIT_S, wait_for

HOUR_MS = 3_600_000


def sender(place, db: Db, **options) -> Tally:
    """Return a client of the group `bank`, for a cluster or a broker in memory."""
    return Tally(place.url, group="bank", database=db.url, mode="outbox", **{"keep_sent": "2d", **options})


def commit(tally: Tally, db: Db, numbers, topic="transfers", **options) -> None:
    """Commit a message for each number, by default all with one key."""
    with contextlib.closing(db.connect()) as connection, tally.transaction(connection) as tx:
        for number in numbers:
            tx.publish(topic, number, **{"key": "k", **options})


def send(tally: Tally, db: Db, numbers, topic="transfers", **options) -> None:
    """Like `commit`, and wait until the rows have left the outbox."""
    commit(tally, db, numbers, topic, **options)
    assert tally.flush(timeout_s=WAIT_S)


def age(db: Db, by_ms: int = HOUR_MS) -> None:
    """Make the kept rows older, for example than the margin for clocks."""
    db.do(f"UPDATE tallymq_sent SET sent_ms = sent_ms - {by_ms}, visible_ms = visible_ms - {by_ms}")


def kept_count(db: Db) -> int:
    """Return the number of kept messages."""
    return sum(len(packing.unpack("", bytes(value))) for (value,) in db.ask("SELECT messages FROM tallymq_sent"))


def state(db: Db) -> keeping.Keeping | None:
    return db.run(keeping.read("bank"))


def wait_for_resend(db: Db, cluster: str, epoch_count: int) -> None:
    """Wait until the group has followed the cluster, and has shipped all rows."""

    def is_done():
        known = state(db)
        has_followed = (known.history.cluster, len(known.history.epochs)) == (cluster, epoch_count)
        return has_followed and not db.count("tallymq_outbox")

    wait_for("the resend", is_done, WAIT_S)


def put_all_back(run, group: str) -> None:
    """Do what `relay resend --include-overtaken` does. `run` runs steps on the sender's SQLite database."""
    plan = run(resend.plan("sqlite", group, "", 1))
    assert run(resend.resend("sqlite", plan.parts, 1, resend.Overtaken.INCLUDE, ()))


class Shop:
    """Sends to one topic from an SQLite database of its own."""

    def __init__(self, tally: Tally, db: sqlite3.Connection, topic: str) -> None:
        self._tally = tally
        self._db = db
        self._topic = topic

    def send(self, *bodies, key: str, tag: str = "") -> None:
        with self._tally.transaction(self._db) as tx:
            for body in bodies:
                tx.publish(self._topic, body, key=key, tag=tag)
        assert self._tally.flush(timeout_s=WAIT_S)

    def resend(self) -> None:
        adapter = adapter_of(self._db)
        adapter.own(self._db)
        put_all_back(partial(drive, adapter, self._db), self._topic)
        wait_for("the resend", lambda: not self._db.execute("SELECT 1 FROM tallymq_outbox").fetchall(), WAIT_S)


@contextlib.contextmanager
def shop_of(url: str, topic: str, path: Path | None = None, **options) -> Iterator[Shop]:
    with tempfile.TemporaryDirectory(prefix="tallymq-shop-") as folder:
        path = path or Path(folder, "shop.db")
        with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as db:
            db.executescript(";".join(schema.statements("sqlite")))
            with Tally(
                url, group=topic, database=f"sqlite:///{path}", mode="outbox", keep_sent="1h", **options
            ) as tally:
                yield Shop(tally, db, topic)
