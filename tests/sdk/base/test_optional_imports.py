"""Optional packages are imported only when a feature needs them, so a broken one affects only that feature."""

import json
import os
import subprocess
import sys
import types
from pathlib import Path

import pytest

from tallymq import ConfigurationError, Tally
from tests.support.nodes import Cluster
from tests.support.waiting import DEADLINE_S

OPTIONAL = (
    "aiomysql aiosqlite asyncpg cryptography django gevent greenlet hdrh lz4 MySQLdb psycopg psycopg2 pydantic "
    "pymysql rich sqlalchemy sqlite3 uvloop"
)
PROGRAM = """
import decimal, sys, types
sys.modules["gevent.monkey"] = types.ModuleType("gevent.monkey")  # as while another thread is importing it
import tallymq
from tallymq.cli import main

url, addresses, topic = sys.argv[1:]
tallymq.AsyncTally(url)
with tallymq.Tally(url) as tally:
    tally.publish(topic, {"amount": decimal.Decimal(1)})
assert "msgspec" not in sys.modules  # the command line needs it, a producer does not
main(["--server", addresses, "message", "tail", topic, "-o", "json"])
"""


@pytest.mark.long
def test_publishing_and_the_command_line_import_no_optional_package(
    cluster: Cluster, topic: str, tmp_path: Path
) -> None:
    for name in OPTIONAL.split():
        (tmp_path / f"{name}.py").write_text(f"import os; os.write(2, b'imported {name}'); os._exit(9)")
    command = [sys.executable, "-P", "-c", PROGRAM, cluster.url, cluster.addresses, topic]
    environment = {**os.environ, "PYTHONPATH": str(tmp_path)}
    ran = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=DEADLINE_S)
    assert (ran.returncode, ran.stderr) == (0, "")
    assert json.dumps('{"amount":"1"}') in ran.stdout


@pytest.mark.parametrize("fault", ["ImportError('undefined symbol')", "OSError('no such library')", None])
def test_a_broken_or_half_imported_package_is_named(
    fault: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = "msgspec"
    monkeypatch.setitem(sys.modules, package, types.ModuleType(package))
    if fault:
        monkeypatch.delitem(sys.modules, package)
        (tmp_path / f"{package}.py").write_text(f"raise {fault}")
        monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(ConfigurationError, match=f"needs {package}, which is installed but cannot be imported"):
        Tally("memory://")
