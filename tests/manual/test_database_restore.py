"""Follows docs/runbooks/database-restore.md after a failover that lost commits, for a service that has gone on."""

import re
import shlex
import sqlite3
from contextlib import closing

import pytest

from tallymq import Tally
from tests.support.paths import ROOT
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.sample(1)]

PAGE = (ROOT / "docs/runbooks/database-restore.md").read_text("utf-8")
PLACED, PAID, SHIPPED = 1, 2, 3
HANDLERS = {
    "sets a state": ("status = excluded.status", {"early": SHIPPED, "late": PAID}),
    "adds something": ("status = status + excluded.status", {"early": PLACED + PAID + SHIPPED, "late": PLACED + PAID}),
}


@pytest.mark.parametrize("kind", HANDLERS)
def test_each_kind_of_handler_ends_with_right_rows(cluster, bare_cli, tmp_path, kind):
    update, expected = HANDLERS[kind]
    path = tmp_path / "orders.db"
    url = f"sqlite:///{path}"
    name = kind.split()[0]
    command = shlex.split(re.search(rf"\*\*A handler that {kind}.*?```sh\n(.*?)```", PAGE, re.DOTALL)[1])
    values = dict.fromkeys(("bank-b", "transfers", "shop", "orders"), name)
    values |= {"postgresql://bank@localhost/b": url, "2031-05-06 09:00": "1h ago"}

    with (
        Tally(cluster.url, service=name, database=url) as tally,
        closing(sqlite3.connect(path, timeout=30, autocommit=True)) as primary,
        closing(sqlite3.connect(":memory:")) as replica,
    ):

        def catch_up():
            wait_for("the group to catch up", lambda: not tally.admin.describe_group(name).lag)

        def send(status, *orders):
            for order in orders:
                tally.publish(name, status, key=order)
            catch_up()

        tally.migrate()

        @tally.consumer(name)
        def book(message, db):
            sql = f"INSERT INTO orders VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET {update}"
            db.execute(sql, [message.key, message.json()])

        primary.execute("CREATE TABLE orders (id TEXT PRIMARY KEY, status INTEGER)")
        tally.admin.create_topic(name, order="key")
        tally.start()
        send(PLACED, "early", "late")
        primary.backup(replica)
        send(PAID, "early", "late")
        replica.backup(primary)
        send(SHIPPED, "early")

        outcome = bare_cli("--server", cluster.addresses, *(values.get(word, word) for word in command[1:]))
        catch_up()

        assert outcome.code == 0, outcome
        assert dict(primary.execute("SELECT * FROM orders")) == expected
        assert tally.admin.reconcile(name, name, inbox=url).is_consistent
