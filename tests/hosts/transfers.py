"""Runs the banks of tests/deployment in a guest."""

import json
from contextlib import contextmanager

from tests.hosts.host import PYTHON
from tests.support.paths import ROOT

# At the banks' own pace, the guest would do little else.
RUN_BANKS = "import banks; banks.PAUSE_S = 2; banks.main()"
PRINT_LEDGERS = """
import json, sqlite3
query = "SELECT account, number FROM ledger ORDER BY account, rowid"
print(json.dumps([sqlite3.connect(name).execute(query).fetchall() for name in ("a.db", "b.db")]))
"""


@contextmanager
def transfers(guest, client):
    """Move money during the block. No call may fail, and each transfer must arrive once, in its key's order.

    `client` is a program that sets `tally` to a client of bank-a, with the database a.db.
    """
    guest.write("/srv/bank_a.py", client)
    guest.write("/srv/bank_b.py", client.replace("bank-a", "bank-b").replace("a.db", "b.db"))
    guest.copy_in(ROOT / "tests/deployment/banks.py", "/srv/banks.py")
    guest.run("rm -f a.db* b.db*; : >banks.log")
    finish = guest.start(f"echo $$ >banks.pid; exec {PYTHON} -c '{RUN_BANKS}' >>banks.log")
    try:
        _wait_for_a_transfer(guest)
        yield
        _wait_for_a_transfer(guest)
    finally:
        guest.attempt("kill $(cat banks.pid)")
        banks = finish()
    assert banks.returncode == 0, banks.stderr
    sent, received = json.loads(guest.run(f"{PYTHON} -c '{PRINT_LEDGERS}'"))
    assert received == sent


def _wait_for_a_transfer(guest):
    before = guest.run("wc -l <banks.log")
    guest.wait_until(f"(($(wc -l <banks.log) > {before}))")
