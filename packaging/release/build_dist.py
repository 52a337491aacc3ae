"""Builds the files of a release into dist/, with their checksums. `make dist` runs it.

The tools work in a temporary copy of the files that Git tracks. So nothing that an earlier build left in the checkout
gets into a package, and neither does a key or a note that lies beside the sources.
"""

import hashlib
import shutil
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DIST = ROOT / "dist"
TOOLS = ("git", "npm", "mvn", "helm")
JAVA_MODULES = {"core": "tallymq-core", "starter": "tallymq-spring-boot-starter"}


def run(folder: Path, *command: str | Path) -> str:
    """Run a tool and return its output. If it fails, exit with all that it said."""
    ran = subprocess.run(command, cwd=folder, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)  # noqa: S603
    if ran.returncode:
        sys.exit(f"{ran.stdout}{ran.stderr}No files were built, because this failed: {' '.join(map(str, command))}")
    return ran.stdout


def copy_tracked_files(source: Path) -> None:
    """Copy the files that Git tracks as they are now, with uncommitted changes."""
    names = run(ROOT, "git", "ls-files", "-z").split("\0")
    if "pyproject.toml" not in names:
        sys.exit("Git does not track these sources. Run make dist in a clone of TallyMQ.")
    for name in names:
        if (ROOT / name).is_file():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, source / name)


def build_python(source: Path, output: Path) -> None:
    """Build the sdist, and the wheel from the sdist, which shows that the sdist is whole."""
    run(source, sys.executable, "-P", "-m", "build", "--outdir", output)


def build_node(source: Path, output: Path) -> None:
    """Compile and pack the npm package."""
    package = source / "clients/node"
    run(package, "npm", "ci", "--include=dev", "--ignore-scripts", "--no-audit", "--no-fund")
    # With ignore-scripts in the user's settings, npm would skip the compiler and pack no code.
    run(package, "npm", "pack", "--ignore-scripts=false", "--pack-destination", output)


def build_java(source: Path, output: Path, version: str) -> None:
    """Build the jars, and give each POM the name that it has in a Maven repository."""
    library = source / "clients/java"
    run(library, "mvn", "--batch-mode", "--no-transfer-progress", "-Dmaven.test.skip", "package")
    # Maven cannot read the modules' POMs without their parent.
    shutil.copy(library / "pom.xml", output / f"tallymq-parent-{version}.pom")
    for folder, artifact in JAVA_MODULES.items():
        name = f"{artifact}-{version}"
        shutil.copy(library / folder / "pom.xml", output / f"{name}.pom")
        shutil.copy(library / folder / "target" / f"{name}.jar", output)
        shutil.copy(library / folder / "target" / f"{name}-sources.jar", output)


def build_chart(source: Path, output: Path, version: str) -> None:
    """Pack the chart, and rename it: Helm gives it the same name as npm gives the package."""
    run(source, "helm", "package", "packaging/helm/tallymq")
    shutil.copy(source / f"tallymq-{version}.tgz", output / f"tallymq-chart-{version}.tgz")


def write_checksums(output: Path) -> None:
    """Write SHA256SUMS in the format of sha256sum."""
    lines = [f"{hashlib.sha256(path.read_bytes()).hexdigest()}  {path.name}\n" for path in sorted(output.iterdir())]
    (output / "SHA256SUMS").write_text("".join(lines), "utf-8")


def main() -> None:
    """Replace dist/. A failed build leaves none, so that nobody takes older files for its result."""
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        sys.exit(f"make dist needs {', '.join(missing)} on the PATH. On Debian, .ci/provision installs them.")
    if DIST.exists():
        shutil.rmtree(DIST)
    version = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["version"]
    with tempfile.TemporaryDirectory(prefix="tallymq-dist-") as scratch:
        source = Path(scratch, "source")
        output = Path(scratch, "dist")
        output.mkdir()
        copy_tracked_files(source)
        build_python(source, output)
        build_node(source, output)
        build_java(source, output, version)
        build_chart(source, output, version)
        write_checksums(output)
        shutil.move(output, DIST)
    sys.stdout.write((DIST / "SHA256SUMS").read_text("utf-8"))


if __name__ == "__main__":
    main()
