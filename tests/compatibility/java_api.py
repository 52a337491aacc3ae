"""Records the Java library's API as a small jar, so that no test has to build a release."""

import zipfile
from pathlib import Path

from tests.support.toolchains import compile_maven

SETTINGS = "META-INF/spring-configuration-metadata.json"
PUBLIC_FILES = ("tallymq/*.class", "tallymq/spring/*.class", SETTINGS)


def write_jar(library: Path, jar: Path) -> Path:
    """Pack the public packages and the settings of a compiled copy of clients/java, and return `jar`."""
    with zipfile.ZipFile(jar, "w") as archive:
        for classes in sorted(library.glob("*/target/classes")):
            for path in sorted(path for pattern in PUBLIC_FILES for path in classes.glob(pattern)):
                undated = zipfile.ZipInfo(path.relative_to(classes).as_posix())
                archive.writestr(undated, path.read_bytes(), zipfile.ZIP_DEFLATED)
    return jar


def record(code: dict[str, str], _scratch: Path, output: Path) -> None:
    library = Path(code["PYTHONPATH"]).parent / "clients/java"
    compile_maven(library)
    write_jar(library, output / "java-api.jar")
