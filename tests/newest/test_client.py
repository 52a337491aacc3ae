"""A part of the client's tests passes on the newest Python, which users' clients run on."""

import pytest

from tests.support import newest
from tests.support.paths import ROOT
from tests.support.toolchains import run

pytestmark = [pytest.mark.long, pytest.mark.needs_newest_python]

# The guard depends on CPython's structures and on sqlite3. The last files also use a real node.
FILES = (
    "tests/sdk/databases/test_savepoints.py",
    "tests/sdk/databases/test_process_wide_changes.py",
    "tests/sdk/databases/test_aiosqlite.py",
    "tests/sdk/databases/test_sqlalchemy.py",
    "tests/sdk/transactions/test_transactions.py",
    "tests/sdk/transactions/test_half_messages.py",
)


def test_the_quick_tests_of_some_files_pass():
    options = ("-p", "no:cacheprovider", "-m", "not long and not soak", "--quiet")
    output = run(ROOT, str(newest.PYTHON), "-P", "-m", "pytest", *options, *FILES)
    assert " passed" in output
    assert " skipped" not in output
