"""Programs that compile with the last release of the Go library still compile, as far as apidiff can tell."""

import re
import shutil
from pathlib import Path

import pytest

from tests.compatibility.breaks import GO
from tests.compatibility.releases import unpack_commit
from tests.support.releases import LATEST_RELEASE
from tests.support.toolchains import GO_LIBRARY, GO_MODULE, pinned_go_tool, run_go_tool

pytestmark = pytest.mark.needs_go

# Every new call adds a method to the generated client interface. Programs use that interface, and gRPC implements it.
NEW_CALL = re.compile(r"- \./tallymqv1\.\w+Client\.\w+: added")


def breaks(released: Path, current: Path) -> list[str]:
    """Return the incompatible changes between two copies of the module."""
    apidiff = pinned_go_tool("apidiff")
    api = str(released / "api")
    run_go_tool(released, apidiff, "-m", "-w", api, GO_MODULE)
    report = run_go_tool(current, apidiff, "-m", "-incompatible", api, GO_MODULE)
    return [line for line in report.splitlines() if not NEW_CALL.fullmatch(line)]


@pytest.mark.soak
@pytest.mark.needs_release
def test_apidiff_finds_no_incompatible_change_since_the_last_release(tmp_path):
    unpack_commit(f"{LATEST_RELEASE}:clients/go", tmp_path)
    # The release's own dependencies would take a minute to compile.
    for name in ("go.mod", "go.sum"):
        shutil.copy(GO_LIBRARY / name, tmp_path)
    found = breaks(tmp_path, GO_LIBRARY)
    assert [line for line in found if not any(name in line and "removed" in line for name in GO)] == []
    assert [name for name in GO if not any(name in line for line in found)] == []


@pytest.mark.soak
def test_a_removed_call_is_a_break_and_a_new_call_is_not(tmp_path):
    for call in ("Old", "New"):
        package = tmp_path / call / "tallymqv1"
        package.mkdir(parents=True)
        (package.parent / "go.mod").write_text(f"module {GO_MODULE}\n")
        (package / "admin.go").write_text(f"package tallymqv1\ntype AdminClient interface {{ {call}() }}\n")
    assert breaks(tmp_path / "Old", tmp_path / "New") == ["- ./tallymqv1.AdminClient.Old: removed"]
