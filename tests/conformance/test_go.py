"""The Go library passes the conformance suite, with the race detector."""

import pytest

from tests.conformance.libraries import go_program
from tests.conformance.runner import INDEPENDENT_SCENARIOS, SCENARIOS, SNAPSHOT_SCENARIOS, assert_conforms

pytestmark = pytest.mark.needs_go


@pytest.mark.needs_postgres
def test_go_conforms_with_pgx(tmp_path):
    assert_conforms([*go_program(), "-pgx"], tmp_path, scenarios=[*SCENARIOS, *INDEPENDENT_SCENARIOS])


@pytest.mark.needs_mariadb
def test_go_leaves_the_snapshot_to_the_handler(tmp_path):
    assert_conforms(go_program(), tmp_path, "mariadb", SNAPSHOT_SCENARIOS)


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.needs_mariadb
@pytest.mark.parametrize("database", ["postgresql", "mariadb"])
def test_go_conforms_with_database_sql(database, tmp_path):
    assert_conforms(go_program(), tmp_path, database, [*SCENARIOS, *INDEPENDENT_SCENARIOS])
