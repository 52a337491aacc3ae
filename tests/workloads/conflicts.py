"""Check that transactions on the same rows deliver their messages in the order in which they changed the rows.

`python -m tests.workloads.conflicts` prints a summary and exits with 1 on a violation.
"""

import argparse
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from tests.support.waiting import wait_for
from tests.workloads.payments import DEADLINE_S, Arrived, Business, bank, read, say_wrong, wait_stored

RATE_MIN = 10.0
"""The transactions per second that the deadline assumes: a tenth of an idle machine's rate on three rows."""


@dataclass(frozen=True)
class Conflicts:
    """The result of a run: transaction counts, and one line in `wrong` per violation."""

    committed: int
    rolled_back: int
    wrong: list[str]


def run(folder: Path, transactions: int) -> Conflicts:
    """Let workers update the same rows until `transactions` have committed. Raises TimeoutError."""
    with bank(folder) as (cluster, database), Arrived(cluster) as arrived:
        with Business(cluster, database, conflicting=True) as business:
            wait_for(
                "the transactions",
                lambda: business.ways.total() >= transactions or business.failures,
                DEADLINE_S + transactions / RATE_MIN,
            )
            business.end()
            # While the client runs: it is the only relay of the messages that a slow cluster has sent to the outbox.
            wait_stored(database)
        paid = dict(read(database, "SELECT id, payments FROM account"))
        arrived.wait_for_the_end(paid)
    wrong = [f"a business failed: {error!r}" for error in business.failures] + arrived.wrong(paid)
    if sum(paid.values()) != business.ways.total():
        wrong.append(f"{sum(paid.values())} payments are in the rows, {business.ways.total()} were committed")
    return Conflicts(business.ways.total(), business.changed, wrong)


def main() -> int:
    """Return exit code 1 if a payment is missing, duplicated or out of order."""
    parser = argparse.ArgumentParser(prog="python -m tests.workloads.conflicts")
    parser.add_argument("--transactions", type=int, default=10_000, help="that are committed")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="tallymq-conflicts-") as folder:
        conflicts = run(Path(folder), options.transactions)
    print(f"\n  {conflicts.committed} transactions committed, {conflicts.rolled_back} rolled back, on the same rows")
    return say_wrong(conflicts.wrong)


if __name__ == "__main__":
    sys.exit(main())
