"""Installs the Java library with its static checks, and builds the projects that use it."""

import shutil
from pathlib import Path

from tests.support.programs import program_path
from tests.support.servers import MySql, Postgres, Server
from tests.support.toolchains import EXAMPLES, GO_LIBRARY, QUICK_JVM, ROOT, class_path, exclusive, run

LIBRARY = ROOT / "clients/java"
PROGRAMS = ROOT / "tests/clients/java/programs"
BOOT_3 = "3.5.16"
BOOT_4 = "4.2.1"
BOOT_3_LIBRARIES = {"mybatis": "3.5.20", "mybatis-spring": "3.0.6", "datasource-micrometer": "1.3.1"}
"""The lines that go with Boot 3. They replace the properties NAME.version of the test programs."""
_INSTALLED = LIBRARY / "target/done"


def install_library() -> None:
    inputs = [ROOT / "proto/broker.proto", *GO_LIBRARY.glob("internal/tables/schema/*"), *LIBRARY.glob(".mvn/*")]
    _build(LIBRARY, _INSTALLED, inputs, "-Pchecks", "install")


def build_example() -> str:
    """Return the class path of examples/java."""
    install_library()
    _build(EXAMPLES / "java", EXAMPLES / "java/target/done", [_INSTALLED], "compile")
    return class_path(EXAMPLES / "java")


def program(main: str, boot: str = BOOT_4) -> list[str]:
    """Return the command of a test program, under a version of Spring Boot."""
    return command(programs_path(boot), main)


def programs_path(boot: str) -> str:
    """Return the class path of the test programs."""
    install_library()
    target = PROGRAMS / "target" / boot
    versions = {"boot": boot} | (BOOT_3_LIBRARIES if boot == BOOT_3 else {})
    options = [f"-D{name}.version={version}" for name, version in versions.items()]
    _build(PROGRAMS, target / "done", [_INSTALLED, Path(__file__)], *options, "compile")
    return f"{target}/classes:{target}/dependency/*"


def driver_path(version: str) -> str:
    """Return the jar of a version of PostgreSQL's driver."""
    target = PROGRAMS / "target" / f"postgresql-{version}"
    options = (f"-Dartifact=org.postgresql:postgresql:{version}", f"-DoutputDirectory={target}")
    _build(PROGRAMS, target / "done", [], *options, "dependency:copy")
    return f"{target}/postgresql-{version}.jar"


def command(classes: str, main: str) -> list[str]:
    return [program_path("java"), *QUICK_JVM, "-Xmx256m", "-cp", classes, main]


def jdbc_url(server: Server) -> str:
    """Return the URL of a server's default database, for the server's own driver."""
    if isinstance(server, Postgres):
        return f"jdbc:postgresql://127.0.0.1:{server.port}/postgres?user=bank"
    return f"jdbc:{'mysql' if isinstance(server, MySql) else 'mariadb'}://127.0.0.1:{server.port}/bank?user=root"


def _build(project: Path, stamp: Path, inputs: list[Path], *arguments: str) -> None:
    """Run Maven, unless nothing has changed since the stamp."""
    sources = [path for pattern in ("pom.xml", "*/pom.xml", "src/**/*", "*/src/**/*") for path in project.glob(pattern)]
    with exclusive("java"):
        if stamp.exists() and all(path.stat().st_mtime < stamp.stat().st_mtime for path in (*sources, *inputs)):
            return
        shutil.rmtree(stamp.parent / "dependency", ignore_errors=True)
        run(project, "mvn", "--batch-mode", "--no-transfer-progress", *arguments, MAVEN_OPTS=" ".join(QUICK_JVM))
        stamp.parent.mkdir(exist_ok=True)
        stamp.touch()
