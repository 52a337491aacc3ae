"""Writes the table of the server's settings into configuration.md.

The table is committed, so that the page is also complete for those who read it in the repository.
"""

import re
from pathlib import Path

from tallymq.service.config.loading import SETTINGS
from tallymq.service.config.settings import Setting

HEAD = "| key and variable | default | allowed | meaning |\n"
TABLE = re.compile(rf"^{re.escape(HEAD)}(\|.*\n)*", re.MULTILINE)


def refresh(page: Path) -> bool:
    """Rewrite the page's table from CORE_SETTINGS and the features' settings. Return whether that changed it."""
    before = page.read_text("utf-8")
    table = "".join([HEAD, "| --- | --- | --- | --- |\n", *map(_row, SETTINGS)])
    after = TABLE.sub(lambda _old: table, before)
    if after != before:
        page.write_text(after, "utf-8")
    return after != before


def _row(setting: Setting) -> str:
    default = str(setting.default).lower() if setting.kind == "flag" else setting.default
    shown = f"`{default}`" if default != "" else "none"
    # A number's key or meaning says what it counts. A path's unit is the format of its file.
    allowed = f"{setting.unit} file" if setting.allowed == "a path" and setting.unit else setting.allowed
    return f"| `{setting.name}`<br>`{setting.variables[0]}` | {shown} | {allowed} | {setting.meaning} |\n"
