"""The current SDK continues with the tables that a release created and filled."""

import pytest

from tallymq import Tally
from tests.compatibility import application, archives, tables
from tests.compatibility.adoption import adopt_if_moved
from tests.compatibility.cli import Cli
from tests.compatibility.releases import recordings, soak_unless
from tests.compatibility.tables import NEEDS, column
from tests.compatibility.wire import Wire
from tests.support.releases import FIRST_RELEASE, LATEST_RELEASE
from tests.support.waiting import wait_for

IN_CI = {(FIRST_RELEASE, "sqlite"), (LATEST_RELEASE, "postgresql")}
CASES = [
    pytest.param(
        path,
        name,
        id=f"{path.parent.name}-{name}",
        marks=NEEDS.get(name, []) + soak_unless((path.parent.name, name) in IN_CI),
    )
    for path in recordings("tables.tar.xz")
    for name in tables.DATABASES
]
# In the order of their key. The release also prepared "uncommitted", and died before its database committed.
HANDLED_BY_THE_RELEASE = ["acknowledged", "unacknowledged"]
LEFT_BY_THE_RELEASE = ["unread", "committed", "outbox 1", "outbox 2"]


@pytest.fixture(scope="module")
def recording(request, tmp_path_factory):
    cluster, dumps = archives.unpack(request.param, tmp_path_factory.mktemp("node"))
    with cluster:
        archives.start(cluster)
        yield request.param, cluster, dumps


def is_drained(wire, name):
    (queue,) = wire.call("GetTopic", name=name).topic.queues
    (position,) = wire.call("GetGroup", name=name).group.queues
    return queue.in_doubt == queue.held == 0 and position.floor_offset == queue.next_offset


@pytest.mark.parametrize(("recording", "name"), CASES, indirect=["recording"])
@pytest.mark.long
def test_markers_inbox_outbox_and_key_locks_keep_their_meaning(recording, name, tmp_path):
    archive, cluster, dumps = recording
    handled = []

    def send_and_drain(engine, body):
        with Tally(cluster.url, group=name, checker=engine, inbox=engine, fallback="outbox") as tally:

            @tally.consumer(name, group=name, ordered="key")
            def handle(message, db):
                application.handle(message, db)
                handled.append(message.text())

            tally.start()
            application.send(tally, engine, name, body)
            adopt_if_moved(archive, Cli(cluster.addresses), engine, name)
            wait_for(body, lambda: body in handled)
            wait_for("an empty outbox", lambda: not column(engine, "SELECT row_id FROM tallymq_outbox"))
            with Wire(cluster) as wire:
                wait_for("the acknowledgements", lambda: is_drained(wire, name))

    with tables.empty_database(name, tmp_path) as engine:
        tables.execute(engine, dumps[name])
        for table in ("txn", "inbox", "outbox", "turn"):
            assert column(engine, f"SELECT COUNT(*) FROM tallymq_{table}") != [0], table
        (released_token,) = column(engine, "SELECT MAX(token) FROM tallymq_turn")

        send_and_drain(engine, "before migrating")
        tables.migrate({}, name, engine)
        send_and_drain(engine, "after migrating")

        # A retried handler appears twice in a row in `handled`; only its committed effect counts.
        assert list(dict.fromkeys(handled)) == [*LEFT_BY_THE_RELEASE, "before migrating", "after migrating"]
        bodies = [*HANDLED_BY_THE_RELEASE, *dict.fromkeys(handled)]
        expected = [f"{event} {body}" for event in ("sent", "handled") for body in bodies]
        assert sorted(column(engine, "SELECT event FROM events")) == sorted(expected)
        assert column(engine, "SELECT MAX(token) FROM tallymq_turn")[0] > released_token
