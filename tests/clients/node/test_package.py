"""Runs the tests in clients/node/test against real nodes and databases."""

import json
import shutil

import pytest

from tallymq import Tally
from tallymq._db.adapter import adapter_of, drive
from tallymq._db.identity import identify
from tallymq.admin import AccessKey
from tests.clients.node.suites import SLOW_SUITES, addresses_of, assert_node_tests_pass, suites_for
from tests.support import nodejs, toolchains
from tests.support.credentials import enable_authorization
from tests.support.nodes import Cluster
from tests.support.servers import MariaDb, MySql, Postgres
from tests.support.waiting import DEADLINE_S


@pytest.mark.needs_npm
@pytest.mark.parametrize(
    "database",
    [
        pytest.param(Postgres, marks=pytest.mark.needs_postgres),
        pytest.param(MariaDb, marks=[pytest.mark.soak, pytest.mark.needs_mariadb]),
        pytest.param(MySql, marks=[pytest.mark.soak, pytest.mark.needs_mysql]),
    ],
)
def test_the_adapters_and_the_client(database, tmp_path):
    with Cluster.create(tmp_path, node_count=1) as cluster, database() as server:
        cluster.start()
        for name in suites_for(server):
            if name not in SLOW_SUITES:
                assert_node_tests_pass(name, cluster, server)
        # Python can answer the checks of Node.js only if both name the database alike, through every ORM.
        with server.connect() as db, db.cursor() as cursor:
            stamp = drive(adapter_of(db), db, identify("postgresql" if database is Postgres else "mysql")).stamp
            cursor.execute("SELECT producer_group FROM tallymq_relay WHERE owner = 'server'")
            assert list(cursor.fetchall()) == [("server {:016x} {:016x}".format(*stamp),)]


@pytest.mark.soak
@pytest.mark.needs_npm
@pytest.mark.parametrize("name", SLOW_SUITES)
@pytest.mark.parametrize(
    "database",
    [
        pytest.param(Postgres, marks=pytest.mark.needs_postgres),
        pytest.param(MariaDb, marks=pytest.mark.needs_mariadb),
        pytest.param(MySql, marks=pytest.mark.needs_mysql),
    ],
)
def test_a_slow_suite(name, database, tmp_path):
    with Cluster.create(tmp_path, node_count=1) as cluster, database() as server:
        cluster.start()
        assert_node_tests_pass(name, cluster, server)


@pytest.mark.needs_npm
def test_compressed_bodies_are_read(tmp_path):
    with Cluster.create(tmp_path, node_count=1) as cluster:
        cluster.start()
        cluster.create_topic("compressed")
        for compression in ("zstd", "lz4"):
            with Tally(cluster.url, compression=compression, timeout_s=DEADLINE_S) as tally:
                tally.publish("compressed", bytes(1 << 20), key=f"small {compression}")
                tally.publish("compressed", bytes(16 << 20), key=f"large {compression}")
        _, script = nodejs.program("compression.test")
        variables = {"TEST_NODES": cluster.addresses, "TEST_DATABASE": "none"}
        assert "# fail 0" in toolchains.run(nodejs.PACKAGE, "node", "--test-reporter=tap", script, **variables)


def install_with_nest(project, release, *others):
    """Make a project of the compiled tests, the packed package, a release of NestJS and other packages."""
    nodejs.build()
    shutil.copytree(nodejs.PACKAGE / "build", project, ignore=shutil.ignore_patterns("generated"))
    (project / "package.json").write_text("{}", "utf-8")
    packed = toolchains.run(nodejs.PACKAGE, "npm", "pack", "--ignore-scripts", f"--pack-destination={project}").strip()
    nest = [f"@nestjs/{name}@{release}" for name in ("common", "core", "testing")]
    toolchains.run(project, "npm", "install", "--ignore-scripts", "--no-audit", f"./{packed}", "pg@8", *nest, *others)


@pytest.mark.soak
@pytest.mark.needs_npm
@pytest.mark.needs_postgres
def test_the_module_on_nest_11_with_the_older_transaction_libraries(cluster, tmp_path):
    pinned = json.loads((nodejs.PACKAGE / "package.json").read_text("utf-8"))["devDependencies"]
    names = ("@nestjs-cls/transactional-adapter-typeorm", "drizzle-orm", "knex", "typeorm")
    older = ("@nestjs-cls/transactional@3.3.0", "nestjs-cls@6.3.1", "typeorm-transactional@0.5.0")
    project = tmp_path / "project"
    install_with_nest(project, "11.2.16", *older, *(f"{name}@{pinned[name]}" for name in names))
    with Postgres() as server:
        variables = addresses_of(cluster, server)
        assert "# fail 0" in toolchains.run(project, "node", "--test-reporter=tap", "nestjs.test.js", **variables)


@pytest.mark.soak
@pytest.mark.needs_npm
@pytest.mark.needs_postgres
@pytest.mark.parametrize("release", ["8.4.7", "9.4.3", "10.4.22", "11.2.16"])
def test_the_start_and_the_stop_on_further_versions_of_nest(release, cluster, tmp_path):
    project = tmp_path / "project"
    install_with_nest(project, release)
    with Postgres() as server:
        variables = {"TEST_NEST": release.partition(".")[0], **addresses_of(cluster, server)}
        assert "# fail 0" in toolchains.run(project, "node", "--test-reporter=tap", "lifecycle.test.js", **variables)


@pytest.mark.soak
@pytest.mark.needs_npm
@pytest.mark.needs_postgres
def test_tls_and_tokens(tmp_path):
    with Cluster.create(tmp_path, operator="operator") as secure, Postgres() as server:
        secure.start()
        guest = AccessKey.generate()
        with Tally(secure.url, tls=secure.nodes[0].certificates.tls, timeout_s=DEADLINE_S) as tally:
            tally.admin.create_user("guest", guest)
        variables = {
            "TEST_GUEST_TOKEN": guest.credential,
            "TEST_TOKEN": enable_authorization(secure, "root"),
            "TEST_UNKNOWN_TOKEN": AccessKey.generate().credential,
            "TEST_CERTIFICATES": str(tmp_path / "certs"),
        }
        assert_node_tests_pass("secure", secure, server, **variables)


@pytest.mark.soak
@pytest.mark.needs_npm
@pytest.mark.needs_postgres
def test_npm_test_runs_the_selected_tests():
    selection = "--test-name-pattern=a wrong setting"
    # Its `pretest` could install TallyMQ again, under the other tests.
    output = toolchains.run(nodejs.PACKAGE, "npm", "test", "--ignore-scripts", "--", selection)
    assert "a wrong setting is named" in output
    assert "PostgreSQL: passed" in output
