"""Packaging: what an installation of the client contains and imports."""

import importlib
import importlib.metadata
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

ROOT = Path(__file__).resolve().parent.parent
TOLD = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PROJECT = TOLD["project"]
ENGINES = ("rocksdict", "pysyncobj", "msgspec", "structlog", "prometheus_client", "cryptography")
DATABASES = ("aiomysql", "aiosqlite", "asyncpg", "django", "psycopg", "pymysql", "sqlalchemy")
EXTRAS = (*ENGINES, *DATABASES, "lz4")


def python(*arguments: str, path: str = "") -> subprocess.CompletedProcess[str]:
    """Run a fresh interpreter. `path` comes before the installed packages on the import path."""
    return subprocess.run(
        [sys.executable, "-P", *arguments],
        env={**os.environ, "PYTHONPATH": path},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        stdin=subprocess.DEVNULL,
    )


def test_importing_the_client_loads_no_engine_and_no_database() -> None:
    code = f"import sys, tallymq; print([name for name in {EXTRAS!r} if name in sys.modules])"
    run = python("-c", code)
    assert (run.returncode, run.stdout) == (0, "[]\n"), run.stderr


def test_the_client_runs_where_no_engine_is_installed() -> None:
    code = (
        "import sys\n"
        f"for name in {EXTRAS!r}: sys.modules[name] = None\n"
        "import tallymq\n"
        "missing = [name for name in tallymq.__all__ if not hasattr(tallymq, name)]\n"
        "print(len(tallymq.__all__) > 0, missing)\n"
    )
    run = python("-c", code)
    assert (run.returncode, run.stdout) == (0, "True []\n"), run.stderr


def test_the_in_memory_broker_runs_without_the_server() -> None:
    absent = [name for name in (*EXTRAS, "grpc", "tallymq.raftlog", "tallymq.service") if name != "msgspec"]
    code = (
        "import sys\n"
        f"for name in {absent!r}: sys.modules[name] = None\n"
        "from tallymq import Tally\n"
        "with Tally('memory://') as tally: print(tally.publish('transfers', 100).offset)\n"
    )
    run = python("-c", code)
    assert (run.returncode, run.stdout) == (0, "0\n"), run.stderr


BLOCKING_SESSION = """
import sys
sys.modules["greenlet"] = None
from sqlalchemy import create_engine, text
from sqlalchemy.orm import sessionmaker
from tallymq import Tally
from tallymq.databases.schema import statements
from tallymq.memory import Broker

engine = create_engine(f"sqlite:///{sys.argv[1]}")
with engine.begin() as connection:
    for sql in statements("sqlite"):
        connection.execute(text(sql))
sessions = sessionmaker(engine)
with Broker() as broker, Tally(broker.url, group="bank-a", checker=engine) as tally:
    tally.bind(sessions)
    with sessions.begin() as session:
        tally.publish(session, "transfers", 100)
    broker.wait_until_idle()
    print(len(broker.messages("transfers")))
"""


def test_blocking_sessions_of_sqlalchemy_need_no_greenlet(tmp_path: Path) -> None:
    run = python("-c", BLOCKING_SESSION, str(tmp_path / "bank.db"))
    assert (run.returncode, run.stdout) == (0, "1\n"), run.stderr


def test_a_server_without_its_engines_says_what_to_install() -> None:
    module, _, function = PROJECT["scripts"]["tallymqd"].partition(":")
    code = f"import sys; sys.modules['structlog'] = None; from {module} import {function}; sys.exit({function}())"
    run = python("-c", code)
    assert (run.returncode, run.stdout, run.stderr.count("\n")) == (1, "", 1), run.stderr
    assert "structlog is not installed" in run.stderr
    assert "wheel with the extra [server]" in run.stderr
    assert "pip install '.[server]'" in run.stderr


def test_the_version_is_stated_once() -> None:
    assert importlib.metadata.version("tallymq") == PROJECT["version"]


@pytest.mark.parametrize("program", ["tallymq", "tallymqd"])
def test_both_programs_explain_themselves(program: str) -> None:
    module, _, _ = PROJECT["scripts"][program].partition(":")
    run = python("-m", module, "--help")
    assert run.returncode == 0, run.stderr
    assert "Usage" in run.stdout or "usage" in run.stdout


def test_the_two_stub_sets_load_side_by_side() -> None:
    public = importlib.import_module("tallymq.proto.messaging_pb2")
    private = importlib.import_module("tallymq.proto.frames_pb2")
    frame = public.PublishRequest(producer_group="g", batches=[public.Batch(records=public.RecordBatch())])
    assert private.PublishRequest.FromString(frame.SerializeToString()).producer_group == "g"


def test_the_client_is_typed_for_its_users() -> None:
    assert (ROOT / "sdk" / "py.typed").exists()


def test_the_licence_is_the_one_stated() -> None:
    text = (ROOT / "LICENSE").read_text(encoding="utf-8")
    assert PROJECT["license"] == "Apache-2.0"
    assert "Apache License" in text
    assert "END OF TERMS AND CONDITIONS" in text


def test_what_pip_installs_from_a_clone_is_whole(tmp_path: Path) -> None:
    """Install as README.md says, but from a copy, because building leaves files in the clone."""
    clone, site = tmp_path / "clone", tmp_path / "site"
    folders: dict[str, str] = TOLD["tool"]["setuptools"]["package-dir"]
    clone.mkdir()
    for name in ("pyproject.toml", PROJECT["readme"], *PROJECT["license-files"]):
        shutil.copy(ROOT / name, clone)
    for folder in folders.values():
        shutil.copytree(ROOT / folder, clone / folder, ignore=shutil.ignore_patterns("__pycache__"))
    # The runtime and build dependencies are already installed, so no index is needed.
    options = ["--no-deps", "--no-index", "--no-build-isolation", "--no-compile", "--target", str(site)]
    pip = [sys.executable, "-m", "pip", "install", *options, f"tallymq[psycopg] @ {clone.as_uri()}"]
    done = subprocess.run(
        pip, env={**os.environ, "PYTHONSAFEPATH": ""}, capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    for package, folder in folders.items():
        home = site / Path(*package.split("."))
        sources = {each.relative_to(clone / folder) for each in (clone / folder).rglob("*.py")}
        assert sources - {each.relative_to(home) for each in home.rglob("*.py")} == set()
    run = python("-c", "import tallymq, tallymq.service; print(tallymq.__file__)", path=str(site))
    assert (run.returncode, Path(run.stdout.strip())) == (0, site / "tallymq" / "__init__.py"), run.stderr
