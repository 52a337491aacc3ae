"""The current relay, sink and checker finish what those of a release left, and each message takes effect once."""

import pytest

from tallymq import Tally
from tests.compatibility import adoption, tables
from tests.compatibility.cli import Cli
from tests.compatibility.deployment import restored
from tests.compatibility.pipelines import PROGRAM, bodies, running_relay, running_sink, wait_until_shipped
from tests.compatibility.releases import VERSION_0_3, code_of, recording_id, recordings, run_python, soak_unless
from tests.compatibility.workflows import DATABASES, insert_row
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE, RELEASES
from tests.support.upgrades import SETTINGS
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

APPLIED = ["relayed", "forwarded", "unacknowledged"]
PUBLISHED = [*APPLIED, "unread", "stored"]
EVENTS = sorted([*PUBLISHED, "waiting", "new"])


def case(archive, source):
    name = f"{recording_id(archive)}-{source}"
    marks = tables.NEEDS.get(archive.name.partition(".")[0], [])
    marks = marks + soak_unless(name == f"{LATEST_RELEASE}-postgresql-directory")
    return pytest.param(archive, source == "backup", id=name, marks=marks)


def check_relay(shop):
    """The stored part of the shipment is not sent again. The row that a failover brought back is."""
    insert_row(shop, "transfers", "new")
    wait_until_shipped(shop)
    assert bodies(shop, "transfers") == [*PUBLISHED, "relayed", "waiting", "new"]
    assert bodies(shop, "receipts") == ["not stored"]


def check_repair(shop):
    """The handler whose commit was lost runs again, and publishes its message a second time."""
    shop.cli.call("reconcile", "bank", "orders", "--repair", "--inbox", shop.database_url)
    wait_for("the second copy", lambda: bodies(shop, "transfers").count("forwarded") == 2, pause_s=0.2)


def check_sink(shop):
    """The inbox recognizes the unacknowledged message and both second copies, and then a whole replay."""
    shop.wait_until_finished("ledger", "transfers")
    assert shop.events() == EVENTS
    shop.cli.run("group reset ledger transfers --to earliest --yes")
    shop.wait_until_finished("ledger", "transfers")
    assert shop.events() == EVENTS
    assert shop.cli.run("dead-letter list ledger transfers") == []


def check_lineage(shop):
    """Only the foreign database's payment waits for an operator, and on SQLite the moved file's uncommitted one."""
    waiting = 2 if shop.engine.name == "sqlite" else 1

    def counts():
        return len(adoption.in_doubt(shop.cli)), len(adoption.foreign_ids(shop.engine))

    wait_for("the checks", lambda: counts() == (waiting, waiting), pause_s=0.2)
    adoption.adopt_until_decided(shop.cli, shop.engine)


def check_earlier_epoch(shop):
    """After a restore, a check commits the payment that has a marker. Only an operator can roll back the others."""
    unmarked = shop.cli.run("transaction list --earlier-epoch", until=lambda found: len(found) == 3)
    ids = [each["transaction_id"] for each in unmarked]
    shop.cli.run("transaction rollback --yes --reason unmarked --operator tester", *ids)


@pytest.mark.needs_faketime
@pytest.mark.parametrize(
    ("archive", "from_backup"),
    [case(path, source) for path in recordings("*.pipelines.tar.xz") for source in ("directory", "backup")],
)
def test_a_pipeline_continues(archive, from_backup, tmp_path):
    with restored(archive, tmp_path, from_backup=from_backup) as shop:
        assert (shop.events(), bodies(shop, "transfers")) == (sorted(APPLIED), PUBLISHED)
        assert len(adoption.in_doubt(shop.cli)) == 4
        with running_relay(shop), running_sink(shop), shop.running(PROGRAM, "bank"):
            check_relay(shop)
            check_repair(shop)
            check_sink(shop)
            if from_backup:
                check_earlier_epoch(shop)
            else:
                check_lineage(shop)
            assert bodies(shop, "payments") == ["committed"]


@pytest.mark.soak
@pytest.mark.needs_release
@pytest.mark.parametrize("release", RELEASES[RELEASES.index(VERSION_0_3) :])
@pytest.mark.parametrize("database", [pytest.param(each, marks=tables.NEEDS.get(each, [])) for each in DATABASES])
def test_a_database_keeps_its_identity(release, database, tmp_path):
    """A recording always moves to another server or file, so this test runs the released client beside the current."""
    released = code_of(release)
    with Cluster.create(tmp_path, 1, SETTINGS) as cluster, tables.empty_database(database, tmp_path) as engine:
        cluster.start()
        cluster.create_topic("payments", 1)
        tables.migrate(released, database, engine)
        run_python(released | {"TALLY": cluster.url, "DATABASE": str(engine.url)}, "-m", PROGRAM, "pay", "", engine.url)
        # Without the heartbeats, a server is not taken for its own successor.
        tables.execute(engine, ["DELETE FROM tallymq_relay"])
        cli = Cli(cluster.addresses)
        (transaction,) = adoption.in_doubt(cli)
        with Tally(cluster.url, group="bank", checker=engine) as tally:
            tally.start()
            cli.run("transaction check", transaction)
            cli.run("transaction show", transaction, until=lambda shown: shown["state"] == "rolled_back")
        assert adoption.foreign_ids(engine) == set()
