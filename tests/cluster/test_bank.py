"""Two banks exchange money over three nodes while every component is killed, and their books always balance."""

import contextlib
import random
from pathlib import Path

import pytest

from tests.workloads.bank_books import Books, execute
from tests.workloads.two_banks import MODES, Outcome, Run, Watch, parts_of, report, run

pytestmark = [pytest.mark.soak, pytest.mark.needs_postgres, pytest.mark.needs_mariadb]

TRANSFERS = 2_000
ROUNDS = 2
SETTLE_S = 600.0
"""Ten times the guarantee for a dedicated machine, since this one also runs a cluster and two databases."""


@pytest.mark.alone
@pytest.mark.parametrize("mode", MODES)
def test_the_books_always_balance_whatever_is_killed(tmp_path: Path, mode: str) -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    print(f"\nseed {seed}")
    outcome = run(tmp_path, TRANSFERS, ROUNDS, seed, SETTLE_S, modes=[mode] * 2)
    assert report(outcome) == 0
    assert outcome.kills == dict.fromkeys(parts_of([mode]), ROUNDS)
    assert outcome.made + outcome.refused == TRANSFERS
    assert outcome.refused >= TRANSFERS // 20
    assert outcome.refunded >= (0 if mode == "relay" else TRANSFERS // 100)
    assert outcome.decided["in doubt"] == 0
    assert outcome.looks >= ROUNDS * len(outcome.kills)


@pytest.mark.alone
@pytest.mark.parametrize(
    "language", [pytest.param("go", marks=pytest.mark.needs_go), pytest.param("java", marks=pytest.mark.needs_java)]
)
@pytest.mark.parametrize("role", ["teller", "clerk"])
def test_the_books_balance_with_a_library_at_one_end(tmp_path: Path, role: str, language: str) -> None:
    seed = random.SystemRandom().randrange(1 << 32)
    print(f"\nseed {seed}")
    outcome = run(tmp_path, TRANSFERS, ROUNDS, seed, SETTLE_S, **{f"in_{language}": [role]})
    assert report(outcome) == 0
    assert outcome.kills == dict.fromkeys(parts_of(["half"]), ROUNDS)
    assert outcome.made + outcome.refused == TRANSFERS
    assert min(outcome.made, outcome.refused) >= TRANSFERS // 20
    assert outcome.decided["in doubt"] == 0


def do(books: Books, sql: str) -> None:
    with contextlib.closing(books.connect()) as connection:
        execute(connection, sql)


CREDIT_AGAIN = "INSERT INTO receipt (number, amount) SELECT number, amount FROM receipt WHERE id = 1"
PAY_IT = "UPDATE account SET balance = balance + (SELECT amount FROM receipt WHERE id = 1) WHERE id = 7"


def test_a_missing_yuan_or_an_extra_credit_fails_the_audit(tmp_path: Path) -> None:
    """A negative control for the test above and `make bank`: their audit detects tampering with the databases."""
    looks: list[int] = []

    def meddle(banks: Run) -> None:
        watch, here = Watch(*(bank.books for bank in banks.banks)), banks.banks[0].books

        def look() -> None:
            watch.look()
            looks.append(len(watch.wrong))
            watch.wrong.clear()

        look()
        do(here, "UPDATE account SET balance = balance - 1 WHERE id = 7")
        look()
        do(here, "UPDATE account SET balance = balance + 1 WHERE id = 7")
        # Credit a declined transfer, keeping this bank's own books consistent.
        do(here, "INSERT INTO receipt (number, amount) VALUES (20, 5)")
        do(here, "UPDATE account SET balance = balance + 5 WHERE id = 7")
        look()
        do(here, CREDIT_AGAIN)
        do(here, PAY_IT)

    outcome: Outcome = run(tmp_path, 80, 0, 7, SETTLE_S, meddle)
    assert looks[0] == 0
    assert looks[1] == 2
    assert looks[2] == 1
    found = "\n".join(outcome.wrong)
    for mark in ("(20, 5) credited at postgresql, not sent so", "credited twice at postgresql", "yuan in both banks"):
        assert mark in found
    assert report(outcome) == 1
