"""The Go library passes the conformance suite, with the race detector."""

import re

import pytest

from tests.conformance.libraries import go_program
from tests.conformance.runner import INDEPENDENT_SCENARIOS, SCENARIOS, assert_conforms
from tests.support.toolchains import GO_LIBRARY, go

pytestmark = pytest.mark.needs_go


@pytest.mark.needs_postgres
def test_go_conforms_with_pgx(tmp_path):
    assert_conforms([*go_program(), "-pgx"], tmp_path, scenarios=[*SCENARIOS, *INDEPENDENT_SCENARIOS])


@pytest.mark.needs_postgres
@pytest.mark.needs_mariadb
@pytest.mark.parametrize("database", [pytest.param("postgresql", marks=pytest.mark.soak), "mariadb"])
def test_go_conforms_with_database_sql(database, tmp_path):
    assert_conforms(go_program(), tmp_path, database, [*SCENARIOS, *INDEPENDENT_SCENARIOS])


@pytest.mark.soak
@pytest.mark.needs_postgres
def test_go_conforms_when_built_by_the_oldest_go_that_it_allows(tmp_path):
    toolchain = "go" + re.search(r"^go (\S+)", (GO_LIBRARY / "go.mod").read_text("utf-8"), re.MULTILINE)[1]
    program = str(tmp_path / "conformance")
    go(GO_LIBRARY / "integration", "build", "-o", program, "./conformance", GOTOOLCHAIN=toolchain)
    assert go(tmp_path, "version", program).split()[-1] == toolchain
    assert_conforms(["env", "GORACE=halt_on_error=1", program, "-pgx"], tmp_path)
