"""Each library makes exactly these round trips to its database. A failure lists them."""

import pytest

from tests.conformance.libraries import LIBRARIES, command_of, go_program
from tests.conformance.round_trips import round_trips
from tests.conformance.runner import assert_conforms

ROUND_TRIPS = {
    "Python": {
        "postgresql": round_trips(send=4, handle=5),
        "mariadb": round_trips(send=6, handle=7),
    },
    "Go": {
        "postgresql": round_trips(send=5, handle=5),
        "mariadb": round_trips(send=9, handle=10),
    },
    "Java": {
        "postgresql": round_trips(send=4, handle=5),
        "mariadb": round_trips(send=6, handle=10),
    },
    # A send of this program has a second statement of the application, `SELECT 1`.
    "Node.js": {
        "postgresql": round_trips(send=6, handle=6),
        "mariadb": round_trips(send=9, handle=9),
    },
}
"""From BEGIN to COMMIT, with one statement of the application, and with whatever sets up and restores the session."""
DATABASES = [
    pytest.param("postgresql", marks=pytest.mark.needs_postgres),
    pytest.param("mariadb", marks=pytest.mark.needs_mariadb),
]


@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.sample(3)
def test_a_library_makes_its_round_trips(library, database, tmp_path):
    assert_conforms(command_of(library, database), tmp_path, database, [ROUND_TRIPS[library][database]])


@pytest.mark.soak
@pytest.mark.needs_go
@pytest.mark.needs_postgres
def test_go_makes_its_round_trips_with_database_sql_on_postgresql(tmp_path):
    """Unlike pgx, database/sql cannot send BEGIN with the mark, or two queries at once."""
    assert_conforms(go_program(), tmp_path, scenarios=[round_trips(send=6, handle=6)])
