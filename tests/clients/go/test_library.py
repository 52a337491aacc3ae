"""Runs the Go tests in clients/go/integration, with the race detector, against real nodes and databases."""

import re
import sys
from pathlib import Path

import pytest

from tallymq.admin import AccessKey
from tallymq.cli.authority import Authority
from tests.support import toolchains
from tests.support.credentials import enable_authorization
from tests.support.gateways import running_gateways
from tests.support.hidden import hidden_cluster
from tests.support.nodes import QUICK_CHECK_SETTINGS, Cluster
from tests.support.ports import free_port
from tests.support.servers import MariaDb, MySql

pytestmark = [pytest.mark.needs_go, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]

PROGRESS = re.compile(r"^ *(=== |--- PASS).*\n", re.MULTILINE)
"""The lines of Go's verbose output, about a thousand, that would bury the cause of a failure."""


@pytest.fixture(scope="module")
def go_test(tmp_path_factory):
    """Return a function that runs some of the Go tests on these nodes."""
    folder = toolchains.GO_LIBRARY / "integration"
    program = str(tmp_path_factory.mktemp("go") / "integration.test")
    # Linking the system's SQLite saves a minute of compiling.
    toolchains.go(folder, "test", "-race", "-tags", "libsqlite3", "-c", "-o", program)

    def run(selection, nodes, **variables):
        environment = {"TEST_NODES": nodes, "TEST_CLI": str(Path(sys.executable).with_name("tallymq")), **variables}
        try:
            output = toolchains.run(folder, program, selection, "-test.parallel=8", "-test.v", **environment)
        except RuntimeError as error:
            failed = re.findall(r"--- FAIL: (\S+)", str(error))
            raise AssertionError(f"{PROGRESS.sub('', str(error))}\nThese Go tests failed: {failed}") from None
        assert "--- PASS" in output

    return run


@pytest.fixture(scope="module")
def mariadb():
    with MariaDb() as server:
        yield f"127.0.0.1:{server.port}"


@pytest.fixture
def databases(postgres, mariadb):
    return {"TEST_POSTGRES": f"127.0.0.1:{postgres.port}", "TEST_MARIADB": mariadb}


def test_on_one_node_and_most_databases(go_test, databases, tmp_path):
    with Cluster.create(tmp_path, node_count=1, settings=QUICK_CHECK_SETTINGS) as own:
        own.start()
        go_test("-test.skip=^TestAlone|^Test/^mysql", own.addresses, **databases)


@pytest.mark.soak
def test_on_grpc_alone(go_test, databases, tmp_path):
    """In the other tests, streams move to the light transport. A client ignores an offer at another IP address."""
    settings = {**QUICK_CHECK_SETTINGS, "listen_http": f"127.0.0.2:{free_port()}"}
    with Cluster.create(tmp_path, node_count=1, settings=settings) as own:
        own.start()
        go_test("-test.skip=^TestAlone|^Test/^mysql", own.addresses, **databases)


@pytest.mark.soak
def test_on_three_nodes_and_each_database(go_test, cluster, databases):
    go_test("-test.skip=^TestAlone", cluster.addresses, **databases)


@pytest.mark.parametrize("name", ["TestAloneReadOnlyServer", "TestAloneReadOnlyUnderHandler"])
def test_a_read_only_server_answers_no_check_and_uses_no_attempt(go_test, cluster, mariadb, name):
    go_test(f"-test.run=^{name}$", cluster.addresses, TEST_MARIADB=mariadb)


@pytest.mark.soak
@pytest.mark.needs_mysql
def test_on_mysql(go_test, cluster, postgres):
    with MySql() as server:
        # The selection includes the tests that have no subtests, and some of those use PostgreSQL.
        servers = {"TEST_MARIADB": f"127.0.0.1:{server.port}", "TEST_POSTGRES": f"127.0.0.1:{postgres.port}"}
        for selection in ("-test.run=^Test[^A]/^mysql", "-test.run=^TestAloneReadOnlyServer$"):
            go_test(selection, cluster.addresses, **servers)


@pytest.mark.soak
def test_through_a_gateway(go_test, cluster):
    with running_gateways(cluster) as (gateway,):
        go_test("-test.run=^TestPrepareAndCheckFunction$|^TestLeaseIsRenewed", gateway.client_address)


@pytest.mark.soak
def test_the_largest_transaction_is_accepted(go_test, cluster):
    go_test("-test.run=^TestAloneLargestTransactionIsAccepted$", cluster.addresses)


def test_failover(go_test, tmp_path):
    with Cluster.create(tmp_path, settings={"balance_interval_ms": 500}) as own:
        own.start()
        own.wait_balanced()
        go_test(
            "-test.run=^TestAloneFailover$",
            own.addresses,
            TEST_PIDS=",".join(str(each.pid) for each in own.processes()),
        )


@pytest.mark.soak
def test_forwarding_when_a_namesake_cluster_has_the_advertised_addresses(go_test, cluster, tmp_path):
    with hidden_cluster(tmp_path) as hidden, hidden.advertising("other", cluster.nodes[0].client_address):
        go_test("-test.run=^TestAloneForwarding$", hidden.proxy.address)


@pytest.mark.soak
def test_a_flush_repeats_a_decision_that_an_outage_has_lost(go_test, postgres, tmp_path):
    with hidden_cluster(tmp_path) as hidden:
        selection = "-test.run=^TestAloneFlushRepeatsDecision$"
        go_test(selection, hidden.proxy.address, TEST_POSTGRES=f"127.0.0.1:{postgres.port}")


def test_tls_and_tokens_also_on_the_light_transport(go_test, tmp_path):
    with Cluster.create(tmp_path, operator="operator") as own:
        Authority.open(tmp_path / "certs").issue("stranger", ["127.0.0.1"], days=1)
        own.start()
        own.create_topic("secure", order="key")
        token = enable_authorization(own)
        go_test(
            "-test.run=^TestAloneSecure$|^TestAloneLight",
            own.addresses,
            TEST_TOKEN=token,
            TEST_UNKNOWN_TOKEN=AccessKey.generate().credential,
            TEST_CERTIFICATES=str(tmp_path / "certs"),
        )
