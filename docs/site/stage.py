"""Prepares the manual's pages for Sphinx, so that the Markdown in the repository needs no directives.

It follows the links from the index. A linked source file or folder becomes a page that shows its code, the index's
sections become the navigation, and each module in the table of reference.md becomes a page of the API reference.
The pages of the commands exist only in the site, so only the site's cli.md links to them.
"""

import os
import re
import shutil
import sys
from pathlib import Path

from docs.site import commands, settings

ROOT = Path(__file__).resolve().parents[2]
IMAGES = (".png", ".svg")
INDEX = ROOT / "docs" / "README.md"
REFERENCE = ROOT / "docs" / "reference.md"
COMMAND_LINE = ROOT / "docs" / "cli.md"
CONFIGURATION = ROOT / "docs" / "configuration.md"
CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```|`[^`\n]*`|\]\((?!\w+:)(?P<path>[^)\s#]*)(?P<anchor>#[^)\s]*)?\)", re.M | re.S
)
MODULE_ROW = re.compile(r"^\| `(tallymq[\w.]*)` \|", re.M)
# AsyncAdmin has the same methods as Admin. The bases are those whose members are left out.
MODULE_PAGE = """{module}
{rule}

.. automodule:: {module}
   :members:
   :inherited-members: BaseException, BaseTaskBackend, Enum, Task, dict, int, object
   :exclude-members: AsyncAdmin
"""
SOURCES = {".go", ".java", ".js", ".proto", ".py", ".service", ".sql", ".xml", ".yaml"}
BUILT = {"node_modules", "tallymqv1", "target"}


def staged(path: Path) -> Path:
    """Return where a file or folder of the repository goes, relative to the site's source folder."""
    if path == INDEX:
        return Path("index.md")
    relative = path.relative_to(ROOT)
    return relative if path.suffix in {".md", *IMAGES} else relative.with_name(f"{relative.name}.md")


def target_of(page: Path, link: str) -> Path:
    """Return the file that a link leads to. Exits if there is none."""
    target = (page.parent / link).resolve()
    if not target.exists():
        sys.exit(f"{page.relative_to(ROOT)} has a broken link: {link}")
    return target / "README.md" if (target / "README.md").exists() else target


def targets(page: Path, text: str) -> list[Path]:
    """Return the files that a page's text links to."""
    return [target_of(page, found["path"]) for found in CODE_OR_LINK.finditer(text) if found["path"]]


def relinked(page: Path, text: str) -> str:
    """Point a page's links at the staged files."""

    def replace(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        target = target_of(page, found["path"])
        link = os.path.relpath(staged(target), staged(page).parent)
        return f"]({link}{found['anchor'] or ''})"

    return CODE_OR_LINK.sub(replace, text)


def listing(path: Path) -> str:
    """Return a page that shows a source file, or those of a folder."""
    parts = [f"# `{path.relative_to(ROOT)}`"]
    for file in sorted(path.rglob("*")) if path.is_dir() else [path]:
        if file == path or (file.suffix in SOURCES and BUILT.isdisjoint(file.parts) and file.stat().st_size):
            heading = "" if file == path else f"## `{file.relative_to(path)}`\n"
            parts.append(f"{heading}`````{file.suffix[1:]}\n{file.read_text('utf-8')}\n`````")
    return "\n\n".join(parts)


def toctree(names: list[str], caption: str = "") -> str:
    """Return the directive that puts these pages into the navigation."""
    options = [":hidden:", *([f":caption: {caption}"] if caption else [])]
    return "\n".join(["\n```{toctree}", *options, *names, "```\n"])


def navigation() -> dict[str, list[Path]]:
    """Return the pages of each section of the index. A page belongs to the first section that links to it."""
    sections: dict[str, list[Path]] = {}
    seen = {INDEX}
    for section in INDEX.read_text("utf-8").split("\n## ")[1:]:
        pages = [page for page in dict.fromkeys(targets(INDEX, section)) if page.suffix == ".md" and page not in seen]
        sections[section.partition("\n")[0]] = pages
        seen.update(pages)
    return sections


def with_modules(text: str, source: Path) -> str:
    """Write a page for each module that the reference lists, and return the reference with links to them."""
    modules = MODULE_ROW.findall(text)
    for module in modules:
        write(source / "api" / f"{module}.rst", MODULE_PAGE.format(module=module, rule="=" * len(module)))
    return MODULE_ROW.sub(r"| [`\1`](../api/\1.rst) |", text) + toctree([f"/api/{module}" for module in modules])


def with_commands(text: str, source: Path) -> str:
    """Write the pages of the commands, and return cli.md with links to them before its first section."""
    pages = commands.pages()
    for name, page in pages.items():
        write(source / "docs" / "commands" / f"{name}.md", page)
    text = text.replace("\n## ", f"\n{commands.contents('commands')}\n\n## ", 1)
    return text + toctree([f"commands/{name}" for name in pages])


def write(path: Path, content: str | bytes) -> None:
    """Write a file and its folders."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)


def stage(source: Path) -> None:
    """Fill Sphinx's source folder. Exits if a link is broken, or no link leads to a page of docs/."""
    shutil.rmtree(source, ignore_errors=True)
    sections = navigation()
    listed = {INDEX, *(page for pages in sections.values() for page in pages)}
    reached = [INDEX]
    for path in reached:
        if path.suffix in IMAGES:
            write(source / staged(path), path.read_bytes())
            continue
        if path.suffix == ".md":
            text = path.read_text("utf-8")
            reached.extend(each for each in dict.fromkeys(targets(path, text)) if each not in reached)
            text = relinked(path, text)
        else:
            text = listing(path)
        if path == INDEX:
            text += "".join(toctree([str(staged(page)) for page in pages], name) for name, pages in sections.items())
        elif path == REFERENCE:
            text = with_modules(text, source)
        elif path == COMMAND_LINE:
            text = with_commands(text, source)
        # Code would crowd the manual out of the search results.
        front = (
            "" if path in listed else f"---\norphan: true\n{'' if path.suffix == '.md' else 'nosearch: true'}\n---\n"
        )
        write(source / staged(path), front + text)
    if lost := set(INDEX.parent.rglob("*.md")) - set(reached):
        sys.exit(f"No link from docs/README.md leads to {min(lost).relative_to(ROOT)}.")


if __name__ == "__main__":
    # Failing shows CI that the committed table was out of date.
    if settings.refresh(CONFIGURATION):
        sys.exit("The table of settings in docs/configuration.md was rewritten. Commit it, and run `make docs` again.")
    stage(ROOT / "build" / "docs" / "source")
