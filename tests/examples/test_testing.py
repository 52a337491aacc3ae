"""The example tests in docs/testing.md pass as written, and fail for an incorrect program."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = ROOT / "examples" / "testing"
RUN_S = 300


def run(folder: Path, *options: str) -> subprocess.CompletedProcess[str]:
    """pytest as a user runs it."""
    return subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *options, "test_bank.py"],
        cwd=folder,
        capture_output=True,
        text=True,
        timeout=RUN_S,
        check=False,
        stdin=subprocess.DEVNULL,
    )


@pytest.fixture
def copy(tmp_path: Path) -> Path:
    for path in (*EXAMPLE.glob("*.py"), EXAMPLE / "pytest.ini"):
        shutil.copy(path, tmp_path)
    return tmp_path


@pytest.mark.long
def test_the_example_tests_pass(copy: Path) -> None:
    ran = run(copy)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "5 passed" in ran.stdout


@pytest.mark.soak
def test_in_their_own_folder_they_need_no_plugin_of_this_repository() -> None:
    ran = run(EXAMPLE, "-p", "no:asyncio")
    assert ran.returncode == 0, ran.stdout + ran.stderr


# Publishes outside the session's commit, so the message is sent even after a crash before the commit.
BESIDE = [("self.tally.publish(session, ", "self.tally.publish(")]
# Uses the handler's own session instead of the inbox, so a redelivery repeats the effect.
NO_INBOX = [
    (", database=sessionmaker(engine))\n        self.tally.migrate()", "); self.own = sessionmaker(engine)"),
    ("    @staticmethod\n", ""),
    ("def credit(message: Message, db: Session) -> None:", "def credit(self, message: Message) -> None:"),
    ("        db.get_one(Account", "        with self.own.begin() as db: db.get_one(Account"),
]


@pytest.mark.parametrize(
    ("changes", "seen"),
    [
        (BESIDE, "test_a_crash_before_the_database_committed_leaves_all_as_it_was"),
        (NO_INBOX, "test_a_lost_reply_and_a_second_delivery_change_nothing"),
    ],
    ids=["beside", "no-inbox"],
)
@pytest.mark.soak
def test_the_example_tests_fail_for_an_incorrect_program(copy: Path, changes: list[tuple[str, str]], seen: str) -> None:
    bank = copy / "bank.py"
    code = bank.read_text(encoding="utf-8")
    for right, wrong in changes:
        assert right in code
        code = code.replace(right, wrong)
    bank.write_text(code, encoding="utf-8")
    ran = run(copy)
    assert ran.returncode == 1, ran.stdout + ran.stderr
    assert f"FAILED test_bank.py::{seen}" in ran.stdout, ran.stdout


def test_the_page_shows_the_tests_as_they_are() -> None:
    page = (ROOT / "docs" / "testing.md").read_text(encoding="utf-8")
    code = "".join(path.read_text(encoding="utf-8") for path in sorted(EXAMPLE.glob("*.py")))
    shown = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    from_files = [block for block in shown if "def test_" in block]
    assert from_files
    for block in from_files:
        assert block in code
