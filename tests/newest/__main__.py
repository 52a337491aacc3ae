"""Installs the releases of versions.toml, and runs a command on them: `python -m tests.newest COMMAND...`.

`--client` only installs the newest Python with the client, for CI.
"""

import os
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.support import newest
from tests.support.paths import ROOT
from tests.support.toolchains import exclusive, run

PROGRAMS = ("mysql-server", "postgresql", "python")
EXTRAS = "aiomysql,aiosqlite,asyncpg,celery,django-tasks,mysqlclient,otel,psycopg,psycopg2,pymysql,sqlalchemy"
TEST_TOOLS = (
    "fastapi", "Flask-SQLAlchemy", "grpcio-status", "httpx2", "hypothesis", "opentelemetry-sdk",
    "prometheus-client", "psutil", "psycopg-pool", "pytest", "pytest-asyncio", "pytest-xdist", "sqlmodel",
    "structlog",
)  # fmt: skip
INSTRUMENTED = ("asyncpg", "mysqlclient", "psycopg", "psycopg2", "pymysql", "sqlalchemy", "sqlite3")


def install_programs(packages: Sequence[str]) -> None:
    for package in packages:
        folder = newest.prefix(package)
        names = [package, "libsqlite"] if package == "python" else [package]
        pins = {name: newest.PINS[name] for name in names}
        if not all(any(folder.glob(f"conda-meta/{name}-{version}-*")) for name, version in pins.items()):
            wanted = [f"{name}={version}" for name, version in pins.items()]
            run(ROOT, "micromamba", "create", "-y", "-q", "-p", str(folder), "-c", "conda-forge", *wanted)


def create_python_environment(folder: Path) -> None:
    run(ROOT, str(newest.prefix("python") / "bin/python"), "-m", "venv", "--without-pip", str(folder))
    pip = ("-m", "pip", "--python", str(newest.PYTHON), "install", "--constraint", "constraints.txt")
    client = ("--config-settings", "editable_mode=strict", "--editable", f".[{EXTRAS}]")
    tools = (*TEST_TOOLS, *(f"opentelemetry-instrumentation-{name}" for name in INSTRUMENTED))
    # Source distributions expect their own folder on the path.
    run(ROOT, sys.executable, *pip, "--no-compile", *client, *tools, PYTHONSAFEPATH="")


def refresh_python_environment() -> None:
    """Create it anew, unless none of its inputs has changed since."""
    folder = newest.PYTHON.parents[1]
    stamp = folder / "done"
    sources = (Path(__file__), newest.PINS_FILE, ROOT / "pyproject.toml", ROOT / "constraints.txt")
    if stamp.exists() and all(path.stat().st_mtime < stamp.stat().st_mtime for path in sources):
        return
    print(f"Creating {folder.relative_to(ROOT)}", flush=True)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    create_python_environment(folder)
    stamp.touch()


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    is_client_only = sys.argv[1:] == ["--client"]
    with exclusive("newest"):
        install_programs(["python"] if is_client_only else PROGRAMS)
        refresh_python_environment()
    if is_client_only:
        return
    os.environ["TEST_ON_NEWEST"] = "1"
    os.execvp(sys.argv[1], sys.argv[1:])


if __name__ == "__main__":
    main()
