"""A copy with the original's name, server and inode rolls nothing back, and a restart of the original still does."""

import os
import shutil
import subprocess
from dataclasses import replace

import pytest

from tallymq import Tally
from tallymq._base.records import RECORD_BYTES_MAX, outgoing
from tallymq._db import file_instance, lineage, steps
from tallymq._db.identity import Stamp, identify, stamp_of
from tallymq.proto import admin_pb2, messaging_pb2
from tests.support.sdk import adapters
from tests.support.sdk.checks import ROLLED_BACK, decision_by, leave_in_doubt, run, sql
from tests.support.sdk.transactions import transactions
from tests.support.servers import MariaDb, MySql
from tests.support.waiting import wait_for

COMMITTED = admin_pb2.TRANSACTION_STATE_COMMITTED


def stays_in_doubt(cluster, topic, books):
    """Let a client of the database answer a check, and return the id that `transaction adopt` would take."""
    with Tally(cluster.url, group=topic, checker=books.url()) as tally:
        tally.start()
        (foreign,) = wait_for("a check", lambda: run(books, lineage.foreign_ages_ms(books.dialect)))
    assert [each.state for each in transactions(cluster, topic)] == [admin_pb2.TRANSACTION_STATE_IN_DOUBT]
    return foreign


def restart(server, *, swaps_disks=False):
    server.kill()
    if swaps_disks:
        for old, new in (("data", "former"), ("snapshot", "data"), ("former", "snapshot")):
            (server.folder / old).rename(server.folder / new)
    server.start()
    server.wait_ready()


@pytest.fixture(
    params=[
        pytest.param(MariaDb, marks=[pytest.mark.long, pytest.mark.needs_mariadb]),
        pytest.param(MySql, marks=[pytest.mark.soak, pytest.mark.needs_mysql]),
    ]
)
def server(request):
    with request.param() as started:
        adapters.mariadb_bank(started).prepare()
        yield started


def test_a_server_on_a_snapshot_of_the_disk_does_not_roll_back_the_originals_commit(cluster, topic, server):
    """The two take turns on one port, so that they differ in nothing but their instances."""
    books = adapters.mariadb_bank(server)
    original = run(books, lineage.heartbeat("mysql"))
    server.kill()
    subprocess.run(["cp", "-a", server.folder / "data", server.folder / "snapshot"], check=True)
    restart(server)
    leave_in_doubt(cluster, topic, books, commits=True)

    restart(server, swaps_disks=True)
    assert run(books, identify("mysql")).stamp.of_server == original.stamp.of_server
    stays_in_doubt(cluster, topic, books)

    restart(server, swaps_disks=True)
    assert decision_by(cluster, topic, books) == COMMITTED


@pytest.mark.parametrize("has_heartbeats", [True, pytest.param(False, marks=pytest.mark.soak)])
def test_a_restart_leaves_nothing_in_doubt(cluster, topic, server, has_heartbeats):
    books = adapters.mariadb_bank(server)
    if not has_heartbeats:
        run(books, sql("DROP TABLE tallymq_relay, tallymq_outbox"))
    leave_in_doubt(cluster, topic, books, commits=False)
    restart(server)
    assert decision_by(cluster, topic, books) == ROLLED_BACK


@pytest.mark.long
@pytest.mark.needs_mariadb
def test_without_heartbeats_only_a_server_that_started_after_the_transaction_decides_it(mariadb):
    books = adapters.mariadb_bank(mariadb)
    books.prepare()
    run(books, sql("DROP TABLE tallymq_relay"))
    named = run(books, identify("mysql")).stamp._replace(instance=1)
    assert run(books, lineage._has_restarted(named, prepared_ms=0))
    assert not run(books, lineage._has_restarted(named, prepared_ms=steps.now_ms() + 2_000))


@pytest.mark.needs_linux
def test_a_new_file_with_the_same_path_and_inode_decides_only_after_an_adoption(cluster, topic, path, bare_cli):
    books = adapters.sqlite_bank(path)
    leave_in_doubt(cluster, topic, books, commits=False)
    # That is all by which the file differs from the first file of another new volume.
    os.removexattr(path, file_instance.ATTRIBUTE)
    foreign = stays_in_doubt(cluster, topic, books)
    bare_cli("transaction", "adopt", foreign, books.url(), "--yes")
    assert decision_by(cluster, topic, books) == ROLLED_BACK


@pytest.mark.needs_linux
def test_a_file_keeps_its_instance_when_it_is_renamed_and_gives_it_to_no_copy(path):
    instance = file_instance.instance_of(str(path))
    copy = shutil.copyfile(path, path.with_name("copy.db"))
    renamed = path.rename(path.with_name("renamed.db"))
    assert file_instance.instance_of(str(renamed)) == instance
    assert file_instance.instance_of(str(copy)) != instance


def test_a_stamp_of_the_last_release_names_every_instance(path):
    books = adapters.sqlite_bank(path)
    assert run(books, lineage.holds("sqlite", run(books, identify("sqlite")).stamp.of_server, steps.now_ms()))


@pytest.mark.parametrize(("spare_bytes", "named"), [(17, (0, 0, 0)), (18, (1, 2, 0)), (26, (1, 2, 0)), (27, (1, 2, 3))])
def test_a_full_message_names_as_much_of_its_database_as_fits(spare_bytes, named):
    record = messaging_pb2.Record(body=bytes(RECORD_BYTES_MAX - 5 - spare_bytes)).SerializeToString()
    half = Stamp(1, 2, 3).put_on(replace(outgoing("t", b""), record=record))
    assert stamp_of(messaging_pb2.Record.FromString(half.record)) == named
