"""The run-time surface of the commands that work on an application's database, such as the relay and the sink."""

import sqlite3
import sys
from contextlib import closing
from pathlib import Path

from tallymq import Decline, Step, Tally
from tests.compatibility.cli import succeeds
from tests.compatibility.surface_observed import NotingCli, metrics, read
from tests.support.ports import free_port
from tests.support.programs import listening
from tests.support.waiting import wait_for


def database_commands(cli: NotingCli, folder: Path) -> dict:
    url = f"sqlite:///{folder / 'shop.db'}"
    with closing(sqlite3.connect(folder / "shop.db", timeout=60, isolation_level=None)) as db:
        db.execute("PRAGMA journal_mode=WAL")
        cli.note("doctor --strict", url)
        cli.note("migrate --apply", url)
        _sagas(cli, db, url)
        _inbox(cli, db, url)
        _adoption(cli, db, url)
        db.execute("CREATE TABLE archive (body TEXT)")
        db.execute("INSERT INTO tallymq_messages (topic, message_key, body) VALUES ('missing', 'row', 'lost')")
    cli.note("message trace row --from", url)
    cli.note("relay status --limit 0", url)
    found = _served(cli, folder, "saga metrics", url, lambda: None)
    found |= _served(cli, folder, "relay run", url, lambda: cli.note("relay status", url, until=_has_rejected))
    cli.note("doctor", url)
    cli.note("doctor --advice", url)
    cli.note("relay retry", url)
    found |= _served(cli, folder, "sink reserve --group archive --into archive --columns body=@body", url, lambda: None)
    return found


def _has_rejected(code: int, status: dict) -> bool:
    return code == 0 and bool(status["rejected_rows"])


def _sagas(cli: NotingCli, db: sqlite3.Connection, url: str) -> None:
    def decline(_message, _db):
        raise Decline("closed")

    for topic in ("reserve", "confirm", "store.order.replies"):
        cli.run(f"topic create {topic} --queues 1")
    with Tally(f"tally://{cli.server}", group="store", checker=url, inbox=url) as tally:
        order = tally.saga("order", [Step("reserve", group="store", confirm="confirm")])
        order.on_done(lambda _saga, _db: None)
        order.on_failed(lambda _saga, _db: None)
        tally.consumer("reserve", group="store")(lambda _message, _db: "reserved")
        tally.consumer("confirm", group="store")(decline)
        tally.start()
        with tally.transaction(db) as tx:
            order.start(tx, {}, id="one", key="k")
        cli.note("saga list --state stuck", url, until=lambda code, sagas: code == 0 and sagas)
    for line in ("saga show one", "saga show missing", "saga metrics", "saga retry one"):
        cli.note(line, url)
    with Tally(f"tally://{cli.server}", group="store", checker=url) as tally:
        order = tally.saga("order", [Step("reserve", group="store", confirm="confirm")])
        with tally.transaction(db) as tx:
            order.start(tx, {}, id="unwanted")
            order.start(tx, {}, id="settled")
    for option in ("--dry-run", "--yes"):
        cli.note(f"saga abort unwanted {option}", url)
        cli.note(f"saga close settled --reason paid {option}", url)
    cli.note("saga forget-callback on_done --group store --name order", url)


def _inbox(cli: NotingCli, db: sqlite3.Connection, url: str) -> None:
    cli.note("message trace k --topic reserve --inbox", url)
    cli.note("inbox prune --keep 1d --dry-run", url)
    cli.note("inbox prune --keep 30d --all-tables", url, until=succeeds)
    db.execute("DELETE FROM tallymq_inbox WHERE topic = 'reserve'")
    cli.note("reconcile store reserve --inbox", url)
    cli.note("reconcile store reserve --repair --inbox", url)


def _adoption(cli: NotingCli, db: sqlite3.Connection, url: str) -> None:
    former = "1" * 32
    cli.note(f"transaction adopt {'2' * 32} --yes", url)
    # The row that a client writes when it is asked about a transaction of another database.
    db.execute("INSERT INTO tallymq_relay VALUES (?, 'foreign', 0, 0)", [f"foreign {'0' * 16} {former}"])
    cli.note(f"transaction adopt {former} --yes", url)


def _served(cli: NotingCli, folder: Path, line: str, url: str, meanwhile) -> dict:
    """Describe the metrics of a command that keeps running."""
    port = free_port()
    options = ["--server", cli.server, "--listen-http", f"127.0.0.1:{port}"]
    with listening([sys.executable, "-m", "tallymq.cli", *line.split(), url, *options], port, folder / "served.log"):
        meanwhile()
        # Samples of these appear with the first count.
        counted = ("tallymq_sagas{", "tallymq_relay_backlog_rows{", "tallymq_sink_up{")
        wait_for("a count", lambda: any(map(read(port, "/metrics").__contains__, counted)))
        return metrics(f"`{line}` metric", read(port, "/metrics"))
