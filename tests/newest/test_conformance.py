"""Each library passes the conformance suite with the newest PostgreSQL and MySQL, and Python's on 3.15."""

import pytest

from tests.conformance.libraries import command_of
from tests.conformance.runner import INDEPENDENT_SCENARIOS, SCENARIOS, assert_conforms
from tests.support import java, nodejs

pytestmark = [pytest.mark.soak, pytest.mark.needs_newest]


@pytest.mark.parametrize("database", ["postgresql", "mysql"])
@pytest.mark.parametrize("library", ["Python", "Go", "Java", "Node.js"])
def test_a_library_conforms(library, database, tmp_path):
    has_independent_halves = library in {"Python", "Go"}
    scenarios = [*SCENARIOS, *INDEPENDENT_SCENARIOS] if has_independent_halves else SCENARIOS
    assert_conforms(command_of(library, database), tmp_path, database, scenarios)


def test_java_conforms_with_jpa(tmp_path):
    assert_conforms([*java.program("programs.Conformance"), "jpa"], tmp_path)


def test_node_conforms_with_kysely(tmp_path):
    assert_conforms([*nodejs.program("conformance"), "kysely"], tmp_path)
