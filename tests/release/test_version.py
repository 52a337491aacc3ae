"""All places state the same version, and one command raises it."""

import re
import runpy
import shutil
import subprocess
import sys
from importlib.metadata import version

import pytest

from tests.support.paths import ROOT

SCRIPT = "packaging/release/version.py"
CURRENT = version("tallymq")
MAJOR, MINOR, _ = map(int, CURRENT.split("."))
# As a string, this one sorts lower.
HIGHER = f"{MAJOR}.{10 ** len(str(MINOR))}.0"


def run_script(root, *arguments):
    return subprocess.run([sys.executable, "-S", root / SCRIPT, *arguments], capture_output=True, text=True, timeout=60)


def texts(root):
    return {str(path.relative_to(root)): path.read_text("utf-8") for path in root.rglob("*") if path.is_file()}


@pytest.fixture
def checkout(tmp_path):
    """A copy of the files that the script reads."""
    places = [files for files, _ in runpy.run_path(str(ROOT / SCRIPT))["PLACES"]]
    for files in {SCRIPT, "CHANGELOG.md", *places}:
        for path in ROOT.glob(files):
            copy = tmp_path / path.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy)
    return tmp_path


def test_all_places_state_the_same_version():
    ran = run_script(ROOT)
    assert ran.stdout == f"{CURRENT}\n", ran.stderr


@pytest.mark.long
def test_raising_changes_only_the_version_and_begins_the_changelog(checkout):
    before = texts(checkout)
    ran = run_script(checkout, HIGHER)
    assert ran.stdout == f"{HIGHER}\n", ran.stderr
    after = texts(checkout)
    assert after.pop("CHANGELOG.md") == before.pop("CHANGELOG.md").replace("\n## ", f"\n## {HIGHER}\n\n## ", 1)
    for name, text in after.items():
        assert text.replace(HIGHER, CURRENT) == before[name].replace(HIGHER, CURRENT), name
    assert f"tallymq-{CURRENT}" not in "".join(after.values())


@pytest.mark.soak
def test_raising_keeps_history_and_the_versions_of_other_packages(checkout):
    page = checkout / "docs/history.md"
    text = f'Empty before {CURRENT}. <artifactId>other</artifactId><version>{CURRENT}</version> "version": "{CURRENT}"'
    page.write_text(text, "utf-8")
    assert run_script(checkout, HIGHER).returncode == 0
    assert page.read_text("utf-8") == text


@pytest.mark.soak
@pytest.mark.needs_release
def test_no_other_file_names_a_package_with_its_version(checkout):
    names = subprocess.check_output(["git", "grep", "-IlF", CURRENT], cwd=ROOT, text=True).splitlines()
    ours = re.compile(rf'tallymq[\w-]*(-|</artifactId>\s*<version>|",\s*"version": "){re.escape(CURRENT)}')
    naming = {name for name in names if ours.search((ROOT / name).read_text("utf-8"))}
    assert naming
    assert naming - set(texts(checkout)) == set(), f"add them to PLACES in {SCRIPT}"


@pytest.mark.soak
@pytest.mark.parametrize(
    ("new", "reason"),
    [
        *((new, "is not a version") for new in ("", "99.0", "v99.0.0", "99.00.0", "99.0.0-rc1", "99.0.0\n")),
        (CURRENT, "is not higher"),
        ("0.8.99", "is not higher"),
    ],
)
def test_a_bad_version_is_refused_and_changes_nothing(checkout, new, reason):
    before = texts(checkout)
    ran = run_script(checkout, new)
    assert ran.returncode == 1
    assert reason in ran.stderr
    assert texts(checkout) == before


@pytest.mark.soak
@pytest.mark.parametrize("name", ["clients/java/core/pom.xml", "docs/guides/node.md", "CHANGELOG.md"])
@pytest.mark.parametrize("arguments", [(), (HIGHER,)])
def test_a_place_that_differs_is_named_and_nothing_changes(checkout, name, arguments):
    (checkout / name).write_text((ROOT / name).read_text("utf-8").replace(CURRENT, "0.0.1"), "utf-8")
    before = texts(checkout)
    ran = run_script(checkout, *arguments)
    assert ran.returncode == 1
    assert f"{name} has 0.0.1" in ran.stderr
    assert texts(checkout) == before


@pytest.mark.soak
def test_a_place_that_has_lost_its_version_is_named(checkout):
    (checkout / "packaging/helm/tallymq/Chart.yaml").write_text("name: tallymq\n", "utf-8")
    assert "Chart.yaml states no version" in run_script(checkout).stderr
