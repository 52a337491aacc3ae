"""The two-bank workload fails as soon as one of its programs exits, instead of waiting for its timeout."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.workloads.two_banks import Run


def test_settle_fails_if_a_clerk_dies_while_money_is_in_flight(tmp_path: Path) -> None:
    """The databases are replaced by fixed totals, because the real ones take seconds to start."""
    with (tmp_path / "log.txt").open("wb") as log:
        postgres, mariadb, cluster = SimpleNamespace(url=""), SimpleNamespace(port=0), SimpleNamespace(url="")
        run = Run(SimpleNamespace(postgres=postgres, mariadb=mariadb, cluster=cluster, log=log))
        clerk = run.banks[1].clerk

        def totals_after_the_clerk_died() -> SimpleNamespace:
            clerk.kill()
            return SimpleNamespace(sent=5, received=0, refunded=0, undone=0, open_sagas=0)

        run.banks[0].books = SimpleNamespace(
            done=lambda: 1, totals=lambda: SimpleNamespace(sent=5, received=0, refunded=0, undone=0, open_sagas=0)
        )
        run.banks[1].books = SimpleNamespace(done=lambda: 1, totals=totals_after_the_clerk_died)
        clerk.start()
        try:
            with pytest.raises(RuntimeError, match="bank_clerk"):
                run.settle(2, timeout_s=10)
        finally:
            run.end()
