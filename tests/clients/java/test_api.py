"""Programs that work with the last release of the Java library still compile and link, as far as japicmp can tell."""

import json
import re
import shutil
import zipfile
from pathlib import Path

import pytest

from tests.compatibility import java_api
from tests.compatibility.breaks import JAVA, SPRING_SETTINGS
from tests.compatibility.comparison import breaks
from tests.compatibility.releases import RECORDINGS
from tests.support import java
from tests.support.releases import LATEST_RELEASE
from tests.support.toolchains import QUICK_JVM, compile_maven, run

pytestmark = [pytest.mark.long, pytest.mark.needs_java]

RELEASED_JAR = RECORDINGS / LATEST_RELEASE / "java-api.jar"
CHANGED_DEFAULTS = {}
"""The intended changes, each from its old default to its new one. CHANGELOG.md has their steps under "Upgrading"."""
QUICK_TOOL = [f"-J{option}" for option in QUICK_JVM]
CHANGED_SOURCES = {
    "Tally.java": "package tallymq; public interface Tally { void publish(Message message); void required(); }",
    "TallyListener.java": "package tallymq.spring; public @interface TallyListener {"
    " int required(); int optional() default 0; }",
}


@pytest.fixture(scope="module")
def japicmp():
    """Return a function that lists the incompatible changes between two jars, each as MEMBER:KIND."""
    project = Path(__file__).with_name("japicmp")
    command = java.command(compile_maven(project), "japicmp.JApiCmp")
    # The jars lack Spring and the internal packages. --only-incompatible would hide what only breaks compilation.
    command += ["--ignore-missing-classes", "--only-modified"]
    command += ["--error-on-binary-incompatibility", "--error-on-source-incompatibility"]

    def compare(old: Path, new: Path) -> list[str]:
        try:
            run(project, *command, "--old", str(old), "--new", str(new))
        except RuntimeError as error:
            listed = str(error).partition("There is at least one incompatibility: ")[2]
            changes = re.findall(r"(.+?:[A-Z_]+),?", listed)
            if not changes:
                raise
            return [change for change in changes if not is_optional_element(change, new)]
        return []

    return compare


def is_optional_element(change: str, jar: Path) -> bool:
    """japicmp takes an annotation's new element for an abstract method, even if the element has a default."""
    added = re.fullmatch(r"(?P<owner>.+)\.(?P<name>\w+)\(\):METHOD_ABSTRACT_ADDED_TO_CLASS", change)
    if not added:
        return False
    listing = run(jar.parent, "javap", *QUICK_TOOL, "-v", "-cp", str(jar), added["owner"])
    members = re.split(r"\n  (?=\S)", listing)  # A member's attributes are indented further.
    return any(f" {added['name']}();" in member and "AnnotationDefault:" in member for member in members)


@pytest.fixture(scope="module")
def current(tmp_path_factory):
    java.install_library()
    return java_api.write_jar(java.LIBRARY, tmp_path_factory.mktemp("api") / "current.jar")


def settings_of(jar: Path) -> dict:
    with zipfile.ZipFile(jar) as archive:
        settings = json.loads(archive.read(java_api.SETTINGS))["properties"]
    return {each["name"]: [each["type"], each.get("defaultValue")] for each in settings}


def test_japicmp_finds_no_incompatible_change_since_the_last_release(japicmp, current):
    assert set(japicmp(RELEASED_JAR, current)) == JAVA.keys()


def test_released_settings_keep_their_types_and_defaults(current):
    promised = settings_of(RELEASED_JAR)
    assert "tallymq.nodes" in promised
    for name, (old, new) in CHANGED_DEFAULTS.items():
        if name in promised and promised[name][1] == old:
            promised[name][1] = new
    assert set(breaks(promised, settings_of(current))) == {f"{name} is gone" for name in SPRING_SETTINGS}


@pytest.mark.soak
def test_japicmp_would_find_a_break_in_either_module(japicmp, current, tmp_path):
    classes = tmp_path / "broken/target/classes"
    shutil.unpack_archive(current, classes, "zip")
    (classes / "tallymq/spring/TestTally.class").unlink()
    for name, source in CHANGED_SOURCES.items():
        (classes / name).write_text(source)
    run(classes, "javac", *QUICK_TOOL, "-cp", ".", "-d", ".", *CHANGED_SOURCES)
    changes = japicmp(current, java_api.write_jar(tmp_path, tmp_path / "broken.jar"))
    assert set(changes) >= {
        "tallymq.Tally.publish(java.lang.String,java.lang.String,java.lang.Object):METHOD_REMOVED",
        "tallymq.Tally.required():METHOD_ADDED_TO_INTERFACE",
        "tallymq.spring.TallyListener.required():METHOD_ABSTRACT_ADDED_TO_CLASS",
        "tallymq.spring.TestTally:CLASS_REMOVED",
    }
    assert [change for change in changes if "optional" in change] == []
