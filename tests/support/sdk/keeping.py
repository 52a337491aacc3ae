"""A sender that keeps its shipped rows."""

import contextlib

from tallymq import Tally
from tallymq._outbox import keeping, packing
from tallymq._relay import resend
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
