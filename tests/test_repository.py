"""The files that only a Git host reads."""

import pytest

from tests.deployment.files import ROOT, output_of, run_tool

pytestmark = pytest.mark.long


@pytest.mark.needs_actionlint
def test_the_workflow_is_valid() -> None:
    assert output_of(run_tool("actionlint", ".github/workflows/ci.yml")) == ""


def test_each_pattern_of_generated_files_matches_something() -> None:
    lines = (ROOT / ".gitattributes").read_text(encoding="utf-8").splitlines()
    patterns = [line.split()[0].removeprefix("/") for line in lines if line.endswith("linguist-generated")]
    assert patterns
    assert [pattern for pattern in patterns if not any(ROOT.glob(pattern))] == []
