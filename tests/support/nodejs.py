"""Builds the Node.js package and the programs that test it."""

from tests.support.programs import program_path
from tests.support.toolchains import GO_LIBRARY, OFFLINE_PRISMA, ROOT, exclusive, install_npm, run

PACKAGE = ROOT / "clients/node"
_BUILT = PACKAGE / "build/done"
_SOURCES = ("*.json", "*.mjs", "src/**/*.*", "test/*.*")


def build() -> None:
    """Compile the package and its test programs, unless nothing has changed since the last time."""
    install_npm(PACKAGE)
    inputs = [
        *(path for pattern in _SOURCES for path in PACKAGE.glob(pattern) if "generated" not in path.parts),
        ROOT / "proto/broker.proto",
        ROOT / "clients/java/core/src/main/proto/subset.proto",
        *GO_LIBRARY.glob("internal/tables/schema/*"),
    ]
    with exclusive("node"):
        if not _BUILT.exists() or any(path.stat().st_mtime > _BUILT.stat().st_mtime for path in inputs):
            run(PACKAGE, "npm", "run", "build")
            run(PACKAGE, "npm", "run", "build:test", **OFFLINE_PRISMA)
            _BUILT.touch()


def program(name: str) -> list[str]:
    """Return the command of a program in clients/node/test."""
    build()
    return [program_path("node"), str(PACKAGE / "build" / f"{name}.js")]
