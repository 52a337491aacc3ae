"""Prints the product's version, or raises it in every file that states it. `make version` runs it.

Only the places in PLACES change. A sentence such as "empty before 0.4.0" is about that release, and stays.
"""

import argparse
import re
import sys
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CHANGELOG = ROOT / "CHANGELOG.md"
# Python, npm, Maven and Helm each spell a pre-release in their own way, so a version is only these three numbers.
VERSION = r"(?:0|[1-9][0-9]*)\.(?:0|[1-9][0-9]*)\.(?:0|[1-9][0-9]*)"
MAVEN_ARTIFACT = r"<artifactId>tallymq-(?:parent|core|spring-boot-starter)</artifactId>\s*<version>"
NPM_PACKAGE = r'"name": "tallymq",\s*"version": "'
RELEASE_FILE = r"\btallymq(?:-[a-z]+)*-"
PLACES = (
    ("pyproject.toml", r'\nname = "tallymq"\nversion = "'),
    ("packaging/helm/tallymq/Chart.yaml", r"\nversion: &version "),
    ("clients/node/package.json", NPM_PACKAGE),
    ("clients/node/package-lock.json", NPM_PACKAGE),
    ("clients/java/pom.xml", MAVEN_ARTIFACT),
    ("clients/java/*/pom.xml", MAVEN_ARTIFACT),
    ("examples/*/pom.xml", MAVEN_ARTIFACT),
    ("tests/clients/java/*/pom.xml", MAVEN_ARTIFACT),
    ("README.md", r"\bVersion\s"),
    ("README.md", RELEASE_FILE),
    ("docs/**/*.md", RELEASE_FILE),
    ("docs/**/*.md", MAVEN_ARTIFACT),
)
"""Each place is a glob of files, and a pattern for the text that comes just before the version in them."""
NEWEST_HEADING = re.compile(r"^## (.*)", re.MULTILINE)


def stated_versions() -> Iterator[tuple[Path, str]]:
    """Yield each statement of the version, with its file. Exits if a place has lost its statement."""
    for files, before in PLACES:
        stated = [
            (path, version)
            for path in sorted(ROOT.glob(files))
            for version in re.findall(f"{before}({VERSION})", path.read_text("utf-8"))
        ]
        if not stated:
            sys.exit(f"{files} states no version after {before}. Update PLACES in packaging/release/version.py.")
        yield from stated
    yield CHANGELOG, NEWEST_HEADING.findall(CHANGELOG.read_text("utf-8"))[0]


def current_version() -> str:
    """Return the version. Exits if a place differs from pyproject.toml."""
    (_, current), *others = stated_versions()
    if wrong := [f"{path.relative_to(ROOT)} has {version}" for path, version in others if version != current]:
        sys.exit(f"pyproject.toml has the version {current}, but {', '.join(wrong)}. Make them equal.")
    return current


def numbers(version: str) -> list[int]:
    """Return a version in the form in which 0.10.0 is higher than 0.2.0."""
    return [int(part) for part in version.split(".")]


def raise_version(new: str) -> None:
    """Write a higher version into every place, and begin its part of the changelog. A refusal changes no file."""
    if not re.fullmatch(VERSION, new):
        sys.exit(f"{new!r} is not a version. Give three numbers without leading zeros, such as 1.2.0.")
    current = current_version()
    if numbers(new) <= numbers(current):
        sys.exit(f"{new} is not higher than the current version, {current}.")
    for files, before in PLACES:
        for path in ROOT.glob(files):
            text, count = re.subn(f"({before}){VERSION}", rf"\g<1>{new}", path.read_text("utf-8"))
            if count:
                path.write_text(text, "utf-8")
    CHANGELOG.write_text(NEWEST_HEADING.sub(rf"## {new}\n\n\g<0>", CHANGELOG.read_text("utf-8"), count=1), "utf-8")


def main() -> None:
    """Raise the version if one is given, and print the version that all places then have."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("new", nargs="?", help="the higher version")
    new = parser.parse_args().new
    if new is not None:
        raise_version(new)
    sys.stdout.write(f"{current_version()}\n")


if __name__ == "__main__":
    main()
