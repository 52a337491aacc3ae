"""The Node.js package passes the conformance suite, with every optional feature."""

import pytest

from tests.conformance.runner import PRODUCTION_SCENARIOS, SNAPSHOT_SCENARIOS, assert_conforms
from tests.support import nodejs

pytestmark = [pytest.mark.needs_npm, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]


@pytest.mark.parametrize(
    ("stack", "database"),
    [
        ("driver", "postgresql"),
        pytest.param("driver", "mariadb", marks=pytest.mark.soak),
        pytest.param("prisma", "postgresql", marks=pytest.mark.soak),
        pytest.param("typeorm", "mariadb", marks=pytest.mark.soak),
    ],
)
def test_node_conforms(stack, database, tmp_path):
    assert_conforms([*nodejs.program("conformance"), stack], tmp_path, database)


def test_node_leaves_the_snapshot_to_the_handler(tmp_path):
    assert_conforms([*nodejs.program("conformance"), "driver"], tmp_path, "mariadb", SNAPSHOT_SCENARIOS)


@pytest.mark.soak
@pytest.mark.parametrize("database", ["postgresql", "mariadb"])
@pytest.mark.parametrize("stack", ["drizzle", "knex", "kysely", "prisma", "sequelize", "typeorm"])
def test_each_pool_survives_a_failover_and_a_connection_limit(stack, database, tmp_path):
    # There the client cannot discard a connection, and reports that it is not live.
    keeps_connections = stack == "kysely" and database == "postgresql"
    rules = {"too-many-database-connections"}
    if not keeps_connections:
        rules.add("database-failover")
    scenarios = [each for each in PRODUCTION_SCENARIOS if each.rule in rules]
    assert_conforms([*nodejs.program("conformance"), stack], tmp_path, database, scenarios)
