"""Finds and compiles the code of docs/guides/node.md."""

import re

from tests.support import nodejs, toolchains

BLOCKS = re.findall(r"```[jt]s\n(.*?)```", (toolchains.ROOT / "docs/guides/node.md").read_text("utf-8"), re.DOTALL)


def block_with(text):
    (block,) = [block for block in BLOCKS if text in block]
    return block


def compile_typescript(folder, *sources):
    options = ("--strict", "--skipLibCheck", "--module", "nodenext", "--target", "es2026", "--types", "node")
    return toolchains.run(folder, "node", str(nodejs.PACKAGE / "node_modules/.bin/tsc"), *options, *sources)
