"""Where the recordings of each release are, and how to run released code next to the current code."""

import io
import os
import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.support.paths import ROOT
from tests.support.releases import FIRST_RELEASE, RELEASES
from tests.support.toolchains import exclusive

RECORDINGS = Path(__file__).parent / "recordings"
PROGRAM_S = 300
VERSION_0_2 = "bcb76b45"
VERSION_0_3 = "38abd7c9"
VERSION_0_4 = "58f98589"
VERSION_0_5 = "dcf80cd9"
VERSION_0_7 = "0a045c3a"
VERSION_0_8 = "24147729"
VERSION_0_10 = "01a328a0"
VERSION_0_11 = "83a6b651"


def recordings(pattern: str) -> list[Path]:
    """Return the recorded files that match `pattern`, from the first release to the latest."""
    found = [path for release in RELEASES for path in sorted((RECORDINGS / release).glob(pattern))]
    assert found, f"no release has a recording {pattern}"
    return found


def recording_id(path: Path) -> str:
    return f"{path.parent.name}-{path.name.partition('.')[0]}"


def is_since(path: Path, release: str) -> bool:
    """Return whether a recorded file is from this release or a later one."""
    return RELEASES.index(path.parent.name) >= RELEASES.index(release)


def cases(pattern: str, *, in_ci: str, since: str = FIRST_RELEASE) -> list:
    """Return a test parameter for each recording. Those whose id does not begin with `in_ci` run in `make soak`."""
    ids = {path: recording_id(path) for path in recordings(pattern) if is_since(path, since)}
    assert any(id_.startswith(in_ci) for id_ in ids.values()), f"CI would run no case of {pattern}"
    return [pytest.param(path, id=id_, marks=soak_unless(id_.startswith(in_ci))) for path, id_ in ids.items()]


def soak_unless(is_in_ci: bool) -> list[pytest.MarkDecorator]:
    return [] if is_in_ci else [pytest.mark.soak]


def unpack_commit(commit: str, folder: Path) -> None:
    """Write the files of COMMIT or COMMIT:SUBFOLDER into `folder`."""
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True).stdout
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        tar.extractall(folder, filter="data")


def export(commit: str, folder: Path) -> dict[str, str]:
    """Unpack a commit into `folder` and return the environment in which Python imports that TallyMQ."""
    unpack_commit(commit, folder)
    project = tomllib.loads((folder / "pyproject.toml").read_text(encoding="utf-8"))
    for package, source in sorted(project["tool"]["setuptools"]["package-dir"].items()):
        shutil.copytree(folder / source, folder.joinpath("site", *package.split(".")))
    _write_metadata(project["project"], folder / "site")
    code = _code_in(folder)
    imported = run_python(code, "-c", "import tallymq; print(tallymq.__file__)")
    assert Path(imported.strip()).is_relative_to(folder), f"Python imports {imported} instead of {commit}"
    return code


def code_of(release: str) -> dict[str, str]:
    """Like `export`, but all tests share one copy in build/. Unpacking and compiling a release takes seconds."""
    folder = ROOT / "build/releases" / release
    with exclusive(f"release-{release}"):
        stamp = folder / "exported"
        if not stamp.exists() or stamp.stat().st_mtime < Path(__file__).stat().st_mtime:
            shutil.rmtree(folder, ignore_errors=True)
            export(release, folder)
            stamp.touch()
    return _code_in(folder)


def _code_in(folder: Path) -> dict[str, str]:
    # Without a safe path, `python -m` finds the checkout's metadata first, and the release reports today's version.
    return {"PYTHONPATH": str(folder / "site"), "PYTHONSAFEPATH": "1", "PYTHONDONTWRITEBYTECODE": ""}


def _write_metadata(project: dict, site: Path) -> None:
    """Without its own metadata, a release would report and store the version of the current code."""
    folder = site / f"tallymq-{project['version']}.dist-info"
    folder.mkdir()
    (folder / "METADATA").write_text(f"Metadata-Version: 2.1\nName: tallymq\nVersion: {project['version']}\n")
    lines = []
    for group, entries in project.get("entry-points", {}).items():
        lines += [f"[{group}]", *(f"{name} = {target}" for name, target in entries.items())]
    (folder / "entry_points.txt").write_text("\n".join(lines))


def python_environment(code: Mapping[str, str]) -> dict[str, str]:
    """Return the full environment of a helper program. An empty `code` selects the current code."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("TALLYMQ_")}
    path = os.pathsep.join(filter(None, (code.get("PYTHONPATH"), str(ROOT))))
    return {**inherited, **code, "PYTHONPATH": path, "PYTHONSAFEPATH": "1"}


def run_python(code: Mapping[str, str], *arguments: object) -> str:
    """Run Python with the given TallyMQ and return its output. It must succeed."""
    ran = subprocess.run(
        [sys.executable, *map(str, arguments)],
        env=python_environment(code),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=PROGRAM_S,
        check=False,
    )
    assert ran.returncode == 0, f"{arguments} ended with {ran.returncode}:\n{ran.stdout[-2000:]}{ran.stderr[-6000:]}"
    return ran.stdout
