"""The adapter accepts exactly one release of pysyncobj, and disables its faulty methods."""

import ast
import os
import random
import re
import shutil
import subprocess
import sys
import threading
from pathlib import Path

import pysyncobj.syncobj
import pytest

from tallymq.raftlog.raft.adapter import (
    ALLOWED,
    DISABLED,
    REPLACED,
    SOURCE_SHA256,
    VERSION,
    EngineRefused,
    StockMethodCalled,
    SyncObjAdapter,
    check_engine,
)
from tallymq.raftlog.raft.journal import Journal
from tests.raftlog.raft.memory_log import MemoryLog
from tests.raftlog.raft.world import World

PACKAGE = Path(pysyncobj.syncobj.__file__).parent
SOURCE = (PACKAGE / "syncobj.py").read_bytes()
ADVICE = r"pip install --force-reinstall pysyncobj==0\.3\.17"
# What a stock method must not use: clocks, randomness, pickles, files, threads, pipes and the command queue.
FORBIDDEN = {
    "monotonicTime",
    "time",
    "random",
    "pickle",
    "os",
    "open",
    "__serializer",
    "__pipeNotifier",
    "__commandsQueue",
    "_poller",
}


def adapter() -> SyncObjAdapter:
    return SyncObjAdapter("a", Journal(MemoryLog(), 0), lambda: 0, random.Random(1), (10, 20))


@pytest.fixture
def package(tmp_path: Path) -> Path:
    """A copy of the installed pysyncobj that a test may modify."""
    return Path(shutil.copytree(PACKAGE, tmp_path / "pysyncobj", ignore=shutil.ignore_patterns("__pycache__")))


def start(package: Path, code: str) -> subprocess.CompletedProcess[str]:
    """Runs a fresh interpreter that finds this pysyncobj first."""
    return subprocess.run(
        [sys.executable, "-P", "-c", code], env={**os.environ, "PYTHONPATH": str(package.parent)},
        capture_output=True, text=True, timeout=60, check=False, stdin=subprocess.DEVNULL,
    )  # fmt: skip


def test_the_pinned_release_is_accepted(package: Path) -> None:
    check_engine(VERSION, package)
    for module in package.glob("*.py"):
        module.write_bytes(module.read_bytes().replace(b"\n", b"\r\n"))
    check_engine(VERSION, package)


@pytest.mark.parametrize("version", ["0.3.16", "0.4.0"])
def test_any_other_release_is_rejected_with_advice(version: str) -> None:
    with pytest.raises(EngineRefused, match=ADVICE):
        check_engine(version, PACKAGE)


@pytest.mark.parametrize("name", SOURCE_SHA256)
def test_a_modified_module_is_rejected_by_name_with_advice(package: Path, name: str) -> None:
    module = package / name
    source = bytearray(module.read_bytes())
    source[-1] ^= 1
    module.write_bytes(source)
    with pytest.raises(EngineRefused, match=rf"\({re.escape(str(module))}\): .*{ADVICE}"):
        check_engine(VERSION, package)
    module.unlink()
    with pytest.raises(EngineRefused, match=rf"\({re.escape(str(module))}\): .*{ADVICE}"):
        check_engine(VERSION, package)


@pytest.mark.long
def test_every_imported_module_is_checked(package: Path) -> None:
    loaded = "[module.__file__ for name, module in sys.modules.items() if name.partition('.')[0] == 'pysyncobj']"
    run = start(package, f"import sys, tallymq.raftlog.raft.adapter\nprint(*{loaded}, sep='\\n')")
    assert {Path(line) for line in run.stdout.splitlines()} == {package / name for name in SOURCE_SHA256}, run.stderr


@pytest.mark.long
def test_no_code_of_a_modified_pysyncobj_runs(package: Path) -> None:
    for module in package.glob("*.py"):
        module.write_bytes(b"print('ran')\n" + module.read_bytes())
    run = start(package, "import tallymq.raftlog.raft.adapter")
    assert (run.returncode, run.stdout) == (1, "")
    assert "EngineRefused: pysyncobj 0.3.17 has been changed" in run.stderr


@pytest.mark.long
def test_importing_the_adapter_keeps_inet_ntop_working() -> None:
    run = start(PACKAGE, "import socket, tallymq.raftlog.raft.adapter\nprint(socket.inet_ntop(2, bytes(4)))")
    assert run.stdout == "0.0.0.0\n", run.stderr


def test_every_stock_method_with_side_effects_is_overridden() -> None:
    stock = next(node for node in ast.parse(SOURCE).body if isinstance(node, ast.ClassDef) and node.name == "SyncObj")
    reaching = set()
    for method in stock.body:
        if not isinstance(method, ast.FunctionDef):
            continue
        names = {node.id for node in ast.walk(method) if isinstance(node, ast.Name)}
        names |= {node.attr for node in ast.walk(method) if isinstance(node, ast.Attribute)}
        if names & FORBIDDEN:
            name = method.name
            reaching.add("_SyncObj" + name if name.startswith("__") and not name.endswith("__") else name)
    assert reaching
    assert reaching - {*DISABLED, *REPLACED, *ALLOWED} == set()


def test_every_override_replaces_a_stock_method() -> None:
    for name in (*DISABLED, *REPLACED):
        assert callable(getattr(pysyncobj.syncobj.SyncObj, name)), name
        assert getattr(SyncObjAdapter, name) is not getattr(pysyncobj.syncobj.SyncObj, name), name


@pytest.mark.parametrize("name", DISABLED)
def test_a_disabled_stock_method_raises(name: str) -> None:
    with pytest.raises(StockMethodCalled):
        getattr(adapter(), name)()


def test_the_stock_tick_calls_ours() -> None:
    world = World("a", manual=True)
    shard = world.nodes["a"].consensus._raft
    shard.doTick(0)
    assert world.nodes["a"].consensus.is_leader


def test_time_and_randomness_are_injected(monkeypatch) -> None:
    def forbidden(*arguments: object) -> float:
        raise AssertionError("the module's own clock or chance was asked")

    world = World("abc", seed=5)
    monkeypatch.setattr(pysyncobj.syncobj, "monotonicTime", forbidden)
    monkeypatch.setattr(pysyncobj.syncobj.random, "random", forbidden)
    assert world.run(5_000, lambda: world.leader() is not None)
    leader = world.leader()
    assert leader is not None
    outcomes = world.propose(leader, b"x")
    assert world.run(5_000, lambda: bool(outcomes))


def test_no_thread_is_started() -> None:
    before = threading.active_count()
    adapter()
    assert threading.active_count() == before


def test_the_same_seed_gives_the_same_history() -> None:
    def history(seed: int) -> list[object]:
        world = World("abc", seed=seed)
        world.loss = 0.2
        world.run(5_000)
        return world.sent

    assert history(7) == history(7)
    assert history(7) != history(8)
