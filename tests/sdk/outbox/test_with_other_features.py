"""The outbox mode and group commit together with the features that they meet, on a real node."""

import contextlib
import sqlite3
import subprocess
import sys
from datetime import timedelta

import pytest

from tallymq import Retry
from tests.support.sdk.banks import ask
from tests.support.sdk.outbox import ROWS, Seen, numbers_of, outbox_client
from tests.support.traces import recorded
from tests.support.waiting import WAIT_S, wait_for

EXITS = """
import sqlite3, sys
from tallymq import Tally

url, path, topic = sys.argv[1:]
tally = Tally(url, group="bank", checker=f"sqlite:///{path}", mode="outbox")
for number in range(3):
    with tally.transaction(sqlite3.connect(path, timeout=60)) as tx:
        tx.publish(topic, ["k", number], key="k")
"""


def test_delays_redrive_replay_and_traces_work_as_with_half_messages(cluster, topic, path):
    ask(path, "CREATE TABLE seen (number INTEGER)")
    failing = {2}

    def wait_until_seen(*numbers):
        wait_for(f"{numbers}", lambda: len(ask(path, "SELECT * FROM seen")) >= len(numbers), WAIT_S)
        assert sorted(number for (number,) in ask(path, "SELECT * FROM seen")) == sorted(numbers)

    with recorded() as traces, outbox_client(cluster, path, inbox=f"sqlite:///{path}") as tally:

        @tally.consumer(topic, group=f"g-{topic}", retry=Retry(1, "1s"), group_commit=8)
        def note(message, db):
            db.execute("INSERT INTO seen VALUES (?)", [message.json()])
            assert message.json() not in failing

        with contextlib.closing(sqlite3.connect(path, timeout=WAIT_S)) as db, tally.transaction(db) as tx:
            tx.publish(topic, "never", delay=timedelta(hours=1))
            for number in range(5):
                tx.publish(topic, number, key="k")
        tally.start()
        wait_until_seen(0, 1, 3, 4)
        failing.clear()
        wait_for("the dead letter", lambda: list(tally.admin.list_dead_letters(f"g-{topic}", topic)), WAIT_S)
        tally.admin.redrive_dead_letters(f"g-{topic}", topic)
        wait_until_seen(0, 1, 2, 3, 4)
        tally.admin.reset_group(f"g-{topic}", topic, to="1h ago", reapply=True)
        wait_until_seen(*2 * [0, 1, 2, 3, 4])
        assert len(list(tally.admin.list_delayed_messages(topic))) == 1
        sent, processed = (
            {span.context.trace_id for span in traces.named(f"{name} {topic}")} for name in ("create", "process")
        )
    assert processed
    assert processed <= sent


@pytest.mark.long
def test_a_program_that_exits_without_close_ships_its_rows(cluster, topic, path):
    subprocess.run([sys.executable, "-c", EXITS, cluster.url, path, topic], check=True, timeout=2 * WAIT_S)
    assert ask(path, ROWS) == [(0,)]
    with Seen(cluster, topic) as seen:
        assert numbers_of(seen.wait(3)) == {"k": [0, 1, 2]}
