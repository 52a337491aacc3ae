"""Each library passes the scenarios of senders and sagas in relay mode. Python uses its outbox mode."""

import pytest

from tests.conformance.libraries import LIBRARIES, command_of
from tests.conformance.relay_mode import SCENARIOS
from tests.conformance.runner import assert_conforms

DATABASES = [
    pytest.param("postgresql", marks=pytest.mark.needs_postgres),
    pytest.param("mariadb", marks=pytest.mark.needs_mariadb),
]


@pytest.mark.soak
@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_conforms_in_relay_mode(library, database, tmp_path):
    assert_conforms(command_of(library, database), tmp_path, database, SCENARIOS)
