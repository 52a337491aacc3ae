"""Records the Node.js package's exported types, so that no test has to build a release."""

import json
import lzma
import re
from pathlib import Path

from tests.support.toolchains import install_npm, run

_IMPORT = re.compile(r'(?:from |import\()"(\.[^"]*)\.js"')
# TypeScript never takes two classes with private members for the same type.
_PRIVATE_MEMBER = re.compile(r"^ *#?private\b.*\n", re.MULTILINE)


def declarations(package: Path) -> dict[str, str]:
    """Return the declaration files that a built package's entry points reach, by their paths in dist."""
    dist = (package / "dist").resolve()
    exports = json.loads((package / "package.json").read_text("utf-8"))["exports"]
    waiting = [package / entry["default"] for entry in exports.values() if isinstance(entry, dict)]
    found = {}
    while waiting:
        path = waiting.pop().resolve().with_suffix(".d.ts")
        name = path.relative_to(dist).as_posix()
        if name not in found:
            found[name] = _PRIVATE_MEMBER.sub("", path.read_text("utf-8"))
            waiting += [path.parent / f"{module}.js" for module in _IMPORT.findall(found[name])]
    return found


def record(code: dict[str, str], _scratch: Path, output: Path) -> None:
    package = Path(code["PYTHONPATH"]).parent / "clients/node"
    install_npm(package)
    run(package, "npm", "run", "build")
    text = json.dumps(declarations(package), sort_keys=True)
    (output / "node-api.json.xz").write_bytes(lzma.compress(text.encode()))
