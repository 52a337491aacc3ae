"""The billing service of examples/python/saga_payment.py, whose provider outlives it.

Arguments: the broker's URL, the database's URL, the provider's file, and the call after which the process is killed.
"""

import os
import runpy
import signal
import sqlite3
import sys
from contextlib import closing
from functools import partial
from types import SimpleNamespace

from tallymq import Tally
from tests.support.toolchains import EXAMPLES


class Provider:
    def __init__(self, path, fatal_call):
        self._path = path
        self._fatal_call = fatal_call

    def charge(self, payment_id, _card):
        return self._call("charge", "INSERT OR IGNORE INTO payment VALUES (?, 'charged')", payment_id) == "charged"

    def cancel(self, payment_id):
        self._call("cancel", "REPLACE INTO payment VALUES (?, 'cancelled')", payment_id)

    def _call(self, name, sql, payment_id):
        with closing(sqlite3.connect(self._path, timeout=30)) as db, db:
            db.execute(sql, [payment_id])
            ((state,),) = db.execute("SELECT state FROM payment WHERE id = ?", [payment_id])
        if name == self._fatal_call:
            os.kill(os.getpid(), signal.SIGKILL)
        return state


def main(url, database, provider_path, fatal_call):
    example = runpy.run_path(str(EXAMPLES / "python/saga_payment.py"))
    with Tally(url, service="billing", database=database) as tally:
        tally.migrate()
        # The next worker would wait for the default lease of a killed one.
        with_short_leases = SimpleNamespace(consumer=partial(tally.consumer, lease_s=2))
        example["serve_billing"](with_short_leases, Provider(provider_path, fatal_call))
        tally.run()


if __name__ == "__main__":
    main(*sys.argv[1:])
