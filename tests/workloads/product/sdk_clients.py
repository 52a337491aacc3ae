"""A producer and a consumer on the Python SDK and SQLite, which several workloads use."""

import random
import sqlite3
from contextlib import closing
from pathlib import Path

from tallymq import Message, Tally, TallyError
from tallymq.admin import AccessKey
from tallymq.databases.schema import statements
from tests.cluster.deployment import RETRY, Site
from tests.workloads.product.ledger import Ledger, Outcome
from tests.workloads.product.workload import POLL_S, Workload, log, verdicts

KEYS = 8
KEYS_PER_TRANSACTION = 3
"""They are nearly always on more than one shard."""
CALL_S = 10.0
"""Shorter than some outages, so that calls end with an unknown outcome."""
TABLES = (
    "CREATE TABLE effect (body text)",
    "CREATE TABLE orphan (id integer PRIMARY KEY, parent integer REFERENCES orphan DEFERRABLE INITIALLY DEFERRED)",
)
FAIL_THE_COMMIT = "INSERT INTO orphan VALUES (1, 2)"
"""The SDK stores half messages just before COMMIT, so an earlier rollback would never reach a server."""


def database(path: Path) -> sqlite3.Connection:
    """Create a database with the SDK's tables and one for the effects of messages."""
    db = sqlite3.connect(path, timeout=120, isolation_level=None, check_same_thread=False)
    for sql in ("PRAGMA journal_mode=WAL", "PRAGMA foreign_keys=ON", *statements("sqlite"), *TABLES):
        db.execute(sql)
    return db


def produce(workload: Workload, site: Site, key: AccessKey, ledger: Ledger, name: str, pause_s: float) -> None:
    """Keep sending to the same keys, in turn with a plain publish and with a transaction across shards."""
    path, plan = workload.folder / f"{name}.db", verdicts()
    db = database(path)
    options = {"group": f"{ledger.topic}.{name}", "checker": f"sqlite:///{path}", "timeout_s": CALL_S}
    tally = workload.resources.enter_context(site.client(key, **options))

    def step() -> None:
        number, verdict = next(plan)
        keys = [f"{name}-{each}" for each in random.sample(range(KEYS), KEYS_PER_TRANSACTION)]
        if number % 2:
            transact(tally, db, ledger, {f"{verdict} {each} {number}": each for each in keys}, verdict)
        else:
            _publish(tally, ledger, f"plain {keys[0]} {number}", keys[0])

    workload.senders.repeat(step, pause_s)


def _publish(tally: Tally, ledger: Ledger, body: str, key: str) -> None:
    send = ledger.begin(body, key)
    try:
        tally.publish(ledger.topic, body, key=key)
        send.end(Outcome.ACKNOWLEDGED)
    except TallyError as error:
        log.info("%s: %s: %s", ledger.topic, body, error)
        send.end(Outcome.REFUSED if error.definite else Outcome.UNKNOWN)


def transact(tally: Tally, db: sqlite3.Connection, ledger: Ledger, keys: dict[str, str], verdict: str) -> None:
    """Send each body with its key, and commit or roll back. The database decides, so the outcome is always known."""
    sends = [ledger.begin(body, key) for body, key in keys.items()]
    try:
        with tally.transaction(db) as tx:
            for body, key in keys.items():
                db.execute("INSERT INTO effect VALUES (?)", (body,))
                tx.publish(ledger.topic, body, key=key)
            if verdict == "rollback":
                db.execute(FAIL_THE_COMMIT)
    except (sqlite3.IntegrityError, TallyError) as error:
        log.info("%s: %s: %r", ledger.topic, sends[0].body, error)
    has_committed = db.execute("SELECT 1 FROM effect WHERE body = ?", (sends[0].body,)).fetchone()
    for send in sends:
        send.end(Outcome.ACKNOWLEDGED if has_committed else Outcome.REFUSED)


def consume(workload: Workload, site: Site, key: AccessKey, ledger: Ledger) -> None:
    """Apply each message through the inbox. The ledger gets the committed effects, which must not repeat."""
    path = workload.folder / f"{ledger.topic}.inbox.db"
    effects = database(path)
    tally = workload.resources.enter_context(site.client(key, inbox=f"sqlite:///{path}"))

    @tally.consumer(ledger.topic, group=f"{ledger.topic}.readers", ordered="key", lease_s=5, retry=RETRY, concurrency=2)
    def apply(message: Message, db: sqlite3.Connection) -> None:
        db.execute("INSERT INTO effect VALUES (?)", (message.text(),))

    def collect() -> None:
        select = "SELECT body FROM effect WHERE rowid > ? ORDER BY rowid"
        with closing(effects.execute(select, (len(ledger.deliveries),))) as rows:
            for (body,) in rows:
                ledger.deliver(body, is_final=True)

    tally.start()
    workload.receivers.repeat(collect, POLL_S / 4)
