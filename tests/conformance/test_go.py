"""The Go library passes the conformance suite, with the race detector."""

import pytest

from tests.conformance.runner import assert_conforms
from tests.support import toolchains

pytestmark = pytest.mark.needs_go


@pytest.fixture(scope="module")
def command(tmp_path_factory):
    program = str(tmp_path_factory.mktemp("go") / "conformance")
    toolchains.go(toolchains.GO_LIBRARY / "integration", "build", "-o", program, "./conformance")
    return ["env", "GORACE=halt_on_error=1", program]


@pytest.mark.needs_postgres
def test_go_conforms_with_pgx(command, tmp_path):
    assert_conforms([*command, "-pgx"], tmp_path)


@pytest.mark.needs_postgres
@pytest.mark.needs_mariadb
@pytest.mark.parametrize("database", [pytest.param("postgresql", marks=pytest.mark.soak), "mariadb"])
def test_go_conforms_with_database_sql(command, database, tmp_path):
    assert_conforms(command, tmp_path, database)
