"""Two banks stay exact while every component is killed, with Node.js at either end."""

import pytest

from tests.workloads import two_banks

pytestmark = [pytest.mark.soak, pytest.mark.needs_npm, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]


@pytest.mark.parametrize(("role", "mode"), [("teller", "half"), ("clerk", "half"), ("both", "relay")])
def test_the_bank_is_exact_under_kills(role, mode, tmp_path):
    outcome = two_banks.run(
        tmp_path, transfers=1_000, rounds=1, seed=1, settle_s=600, modes=[mode] * 2, in_node=two_banks.ROLES[role]
    )
    assert outcome.wrong == []
    assert outcome.made > 500
    assert outcome.refused > 0
