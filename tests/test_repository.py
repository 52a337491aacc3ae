"""The files that only a Git host reads."""

import os
import subprocess
import sys
from importlib.metadata import version

import pytest
import yaml

from tests.deployment.files import ROOT, output_of, run_tool

pytestmark = pytest.mark.long

DEPENDABOT = ROOT / ".github/dependabot.yml"
RELEASE = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text(encoding="utf-8"))
MANIFESTS = {
    "github-actions": ".github/workflows",
    "gomod": "go.mod",
    "maven": "pom.xml",
    "npm": "package.json",
    "pip": "pyproject.toml",
}


@pytest.mark.needs_actionlint
def test_the_workflows_are_valid() -> None:
    assert output_of(run_tool("actionlint", *ROOT.glob(".github/workflows/*"))) == ""


def check_tag(tag: str) -> subprocess.CompletedProcess[str]:
    """Run the step of the release workflow that checks the tag, as a runner does."""
    (script,) = [step["run"] for step in RELEASE["jobs"]["build"]["steps"] if step.get("id") == "check-tag"]
    variables = {"PATH": f"{os.path.dirname(sys.executable)}:{os.environ['PATH']}", "TAG": tag}
    return subprocess.run(["bash", "-e"], input=script, cwd=ROOT, env=variables, capture_output=True, text=True)


def test_a_release_accepts_the_tag_of_the_version() -> None:
    assert output_of(check_tag(f"v{version('tallymq')}")) == ""


def test_a_release_refuses_another_tag() -> None:
    ran = check_tag(f"v{version('tallymq')}-rc1")
    assert ran.returncode == 1
    assert f"Its tag must be v{version('tallymq')}." in ran.stderr


def test_only_the_job_that_attaches_the_files_may_write() -> None:
    permissions = {name: job["permissions"] for name, job in RELEASE["jobs"].items()}
    assert permissions == {"build": {"contents": "read"}, "attach": {"contents": "write"}}


def test_dependabots_settings_match_their_schema() -> None:
    ran = run_tool(sys.executable, "-m", "check_jsonschema", "--builtin-schema", "vendor.dependabot", DEPENDABOT)
    assert "ok" in output_of(ran)


def test_each_directory_of_dependabot_has_its_manifest() -> None:
    manifests = [
        ROOT / directory.removeprefix("/") / MANIFESTS[update["package-ecosystem"]]
        for update in yaml.safe_load(DEPENDABOT.read_text(encoding="utf-8"))["updates"]
        for directory in update["directories"]
    ]
    assert manifests
    assert [path for path in manifests if not path.exists()] == []


def test_each_pattern_of_generated_files_matches_something() -> None:
    lines = (ROOT / ".gitattributes").read_text(encoding="utf-8").splitlines()
    patterns = [line.split()[0].removeprefix("/") for line in lines if line.endswith("linguist-generated")]
    assert patterns
    assert [pattern for pattern in patterns if not any(ROOT.glob(pattern))] == []
