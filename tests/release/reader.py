"""A reader of the manual, who has the files of a release and no checkout."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.toolchains import BUILD_S, QUICK_JVM

# What .ci/provision installs into the checkout, where the machine lacks it.
TOOLS = [ROOT / "build/packaging-tools"]
OUR_MAVEN_GROUP = Path.home() / ".m2/repository/example/tallymq"


def code_with(page: str, text: str) -> str:
    """Return the first code block or inline code of a page that has this text."""
    pieces = re.findall(r"```\w*\n(.*?)```|`([^`]+)`", (ROOT / page).read_text("utf-8"), re.DOTALL)
    found = [block or inline for block, inline in pieces if text in (block or inline)]
    assert found, f"{page} has no code with {text}"
    return found[0]


class Reader:
    """Types commands in an empty folder, under bubblewrap.

    The checkout is an empty folder there, and so is our group in Maven's repository. The caches of other packages stay.
    """

    def __init__(self, folder: Path, dist: Path) -> None:
        self.folder = folder / "project"
        self.folder.mkdir()
        self.maven_group = folder / "maven"
        self.maven_group.mkdir()
        self._dist = dist
        self.variables = {
            name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "TALLYMQ_"))
        }
        self.variables["MAVEN_OPTS"] = " ".join(QUICK_JVM)
        self.variables["KUBECONFIG"] = os.devnull

    def write(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text, "utf-8")

    def run(self, lines: str) -> str:
        """Run commands until one fails, and return their output."""
        with self.running(lines, stdout=subprocess.PIPE) as process:
            output, _ = process.communicate(timeout=BUILD_S)
        assert process.returncode == 0, f"{lines}\n{output}"
        return output

    @contextmanager
    def running(self, lines: str, stdout: int | None = None) -> Iterator[subprocess.Popen[str]]:
        """Run commands until the block ends. Their processes end with bubblewrap."""
        command = [*self._sandbox(), "bash", "-ec", lines.replace("/path/to/dist", str(self._dist))]
        options = {"cwd": self.folder, "env": self.variables, "stdin": subprocess.DEVNULL, "stdout": stdout}
        with subprocess.Popen(command, text=True, **options) as process:
            try:
                yield process
            finally:
                process.kill()

    def _sandbox(self) -> list[str | Path]:
        words = ["bwrap", "--dev-bind", "/", "/", "--unshare-pid", "--proc", "/proc", "--die-with-parent"]
        words += ["--tmpfs", ROOT, "--bind", self.maven_group, OUR_MAVEN_GROUP]
        for tool in TOOLS:
            words += ["--ro-bind-try", tool, tool]
        return words
