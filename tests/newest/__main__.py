"""Installs the releases of versions.toml, and runs a command on them: `python -m tests.newest COMMAND...`."""

import os
import re
import shutil
import sys
from collections.abc import Callable
from pathlib import Path

from tests.support import newest
from tests.support.paths import ROOT
from tests.support.toolchains import GO_LIBRARY, exclusive, run

PROGRAMS = ("mysql-server", "nodejs", "openjdk", "postgresql", "python")
EXTRAS = "aiomysql,aiosqlite,asyncpg,celery,django-tasks,mysqlclient,otel,psycopg,psycopg2,pymysql,sqlalchemy,zstd"
SYSTEM_TRUST_STORE = Path("/etc/ssl/certs/java/cacerts")
TEST_TOOLS = (
    "fastapi", "Flask-SQLAlchemy", "grpcio-status", "httpx2", "hypothesis", "opentelemetry-sdk", "psutil",
    "psycopg-pool", "pytest", "pytest-asyncio", "pytest-xdist", "sqlmodel", "structlog",
)  # fmt: skip
INSTRUMENTED = ("asyncpg", "mysqlclient", "psycopg", "psycopg2", "pymysql", "sqlalchemy", "sqlite3")


def install_programs() -> None:
    for package in PROGRAMS:
        folder = newest.prefix(package)
        names = [package, "libsqlite"] if package == "python" else [package]
        pins = {name: newest.PINS["conda-forge"][name] for name in names}
        if not all(any(folder.glob(f"conda-meta/{name}-{version}-*")) for name, version in pins.items()):
            wanted = [f"{name}={version}" for name, version in pins.items()]
            run(ROOT, "micromamba", "create", "-y", "-q", "-p", str(folder), "-c", "conda-forge", *wanted)


def select_programs() -> None:
    java_home = newest.prefix("openjdk") / "lib/jvm"
    os.environ["JAVA_HOME"] = str(java_home)
    os.environ["PATH"] = f"{newest.prefix('nodejs')}/bin:{java_home}/bin:{os.environ['PATH']}"
    # This JDK has only its own authorities, but a mirror of Maven Central may need one of the system's.
    if SYSTEM_TRUST_STORE.exists():
        os.environ["JAVA_TOOL_OPTIONS"] = f"-Djavax.net.ssl.trustStore={SYSTEM_TRUST_STORE}"
    # Go downloads this toolchain as a module.
    os.environ["GOTOOLCHAIN"] = f"go{newest.PINS['go']['go']}"
    os.environ["TEST_ON_NEWEST"] = "1"


def create_python_environment(folder: Path) -> None:
    run(ROOT, str(newest.prefix("python") / "bin/python"), "-m", "venv", "--without-pip", str(folder))
    constraints = (ROOT / "constraints.txt").read_text("utf-8")
    for name, version in newest.PINS["pypi"].items():
        constraints = re.sub(rf"(?m)^{name}==.*", f"{name}=={version}", constraints)
    (folder / "constraints.txt").write_text(constraints, "utf-8")
    pip = ("-m", "pip", "--python", str(newest.PYTHON), "install", "--constraint", str(folder / "constraints.txt"))
    client = ("--config-settings", "editable_mode=strict", "--editable", f".[{EXTRAS}]")
    tools = (*TEST_TOOLS, *(f"opentelemetry-instrumentation-{name}" for name in INSTRUMENTED))
    # Source distributions expect their own folder on the path.
    run(ROOT, sys.executable, *pip, "--no-compile", *client, *tools, PYTHONSAFEPATH="")


def create_go_mod(folder: Path) -> None:
    integration = GO_LIBRARY / "integration"
    for name in ("go.mod", "go.sum"):
        shutil.copy(integration / name, folder)
    modules = [f"{name}@v{version}" for name, version in newest.PINS["go"].items() if name != "go"]
    run(integration, "go", "get", f"-modfile={newest.GO_MOD}", *modules)
    run(integration, "go", "mod", "tidy", f"-modfile={newest.GO_MOD}")


def refresh(folder: Path, create: Callable[[Path], None], *inputs: Path) -> None:
    """Fill a folder anew, unless neither the pins nor its other inputs have changed since."""
    stamp = folder / "done"
    sources = (Path(__file__), newest.PINS_FILE, *inputs)
    if stamp.exists() and all(path.stat().st_mtime < stamp.stat().st_mtime for path in sources):
        return
    print(f"Creating {folder.relative_to(ROOT)}", flush=True)
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    create(folder)
    stamp.touch()


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with exclusive("newest"):
        install_programs()
        select_programs()
        refresh(newest.PYTHON.parents[1], create_python_environment, ROOT / "pyproject.toml", ROOT / "constraints.txt")
        refresh(newest.GO_MOD.parent, create_go_mod, GO_LIBRARY / "go.mod", GO_LIBRARY / "integration/go.mod")
    os.execvp(sys.argv[1], sys.argv[1:])


if __name__ == "__main__":
    main()
