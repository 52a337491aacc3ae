"""Reads the options of the package from its types."""

import re

from tests.support.nodejs import PACKAGE

TYPES = (PACKAGE / "src/types.ts").read_text("utf-8")
SOURCES = {
    **dict.fromkeys(re.findall(r"^export interface (\w+Options|Topic)\b", TYPES, re.MULTILINE), "types.ts"),
    "TallyModuleOptions": "nestjs.ts",
    "Adapters": "adapters/*.ts",
}
"""The files that declare the options of each section."""


def declared(section):
    """Return the comment of each option, on one line."""
    name = "Options" if section == "Adapters" else section
    text = "".join(path.read_text("utf-8") for path in (PACKAGE / "src").glob(SOURCES[section]))
    bodies = "".join(re.findall(rf"^(?:export )?(?:interface|type) {name}\b.*{{\n((?: .*\n)+)", text, re.MULTILINE))
    options = re.findall(r"(?:/\*\*(.*?)\*/.*?)?^ +(\w+)\??:", bodies, re.MULTILINE | re.DOTALL)
    return {option: re.sub(r"\s*\n +\*", "", comment) for comment, option in options}
