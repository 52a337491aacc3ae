"""The Java library passes the conformance suite, through the starter and on plain JDBC."""

import pytest

from tests.conformance.runner import SNAPSHOT_SCENARIOS, assert_conforms
from tests.support.java import BOOT_3, BOOT_4, program

pytestmark = [pytest.mark.long, pytest.mark.needs_java, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]


@pytest.mark.parametrize(
    ("boot", "transactions", "database"),
    [
        (BOOT_4, "jdbc", "postgresql"),
        pytest.param(BOOT_4, "jpa", "postgresql", marks=pytest.mark.soak),
        pytest.param(BOOT_3, "jpa", "postgresql", marks=pytest.mark.soak),
        pytest.param(BOOT_3, "jdbc", "mariadb", marks=pytest.mark.soak),
        pytest.param(BOOT_4, "jpa", "mariadb", marks=pytest.mark.soak),
        pytest.param(BOOT_4, "plain", "postgresql", marks=pytest.mark.soak),
    ],
)
def test_java_conforms(boot, transactions, database, tmp_path):
    assert_conforms([*program("programs.Conformance", boot), transactions], tmp_path, database)


def test_java_leaves_the_snapshot_to_the_listener(tmp_path):
    assert_conforms([*program("programs.Conformance", BOOT_4), "jdbc"], tmp_path, "mariadb", SNAPSHOT_SCENARIOS)
