"""Which of the tests in clients/node/test run on a database, and how they find their servers."""

from tests.support import nodejs, toolchains
from tests.support.servers import Postgres

SLOW_SUITES = ["blocks", "flushes", "losses", "managed", "production", "renames"]
"""These take longer than CI has time for, and so belong to the soak tier."""


def suites_for(server) -> list[str]:
    common = ["adapters", "batches", "blocks", "client", "inserts", "managed", "mistakes", "production"]
    common += ["flushes", "losses", "payloads", "renames", "transactions"]
    return [*common, "lifecycle", "nestjs", "nodes"] if isinstance(server, Postgres) else common


def addresses_of(cluster, server) -> dict[str, str]:
    url = server.url if isinstance(server, Postgres) else f"mysql://root@127.0.0.1:{server.port}/bank"
    return {"TEST_NODES": cluster.addresses, "TEST_DATABASE": url}


def assert_node_tests_pass(name, cluster, server, **variables):
    _, script = nodejs.program(f"{name}.test")
    variables |= addresses_of(cluster, server)
    assert "# fail 0" in toolchains.run(nodejs.PACKAGE, "node", "--test-reporter=tap", script, **variables)
