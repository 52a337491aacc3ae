"""Load the mutants from the TOML files in this folder, one table per mutant.

A mutant replaces a piece of source text that must occur exactly once in its file. `aimed` lists the tests that should
catch it. `breaks` names the promises that it breaks; tests/promises.toml must list all of those tests for each.
"""

import re
import tomllib
from pathlib import Path
from typing import Any

import msgspec

FOLDER = Path(__file__).parent
ROOT = FOLDER.parents[1]
LEAST = {"raft": 12, "storage": 8, "transactions": 10, "queues": 6, "membership": 4, "clients": 2, "http": 3}
"""The minimum number of mutants in these groups. Every TOML file of this folder is a group."""


class Mutant(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One deliberate bug: `find` becomes `replace` in `file`, and `says` describes the resulting fault."""

    name: str
    group: str
    says: str
    file: str
    find: str
    replace: str
    aimed: tuple[str, ...]
    breaks: tuple[str, ...] = ()

    def source(self, root: Path) -> str:
        """Return the mutated file. Raises ValueError unless `find` occurs exactly once."""
        text = (root / self.file).read_text(encoding="utf-8")
        if text.count(self.find) != 1:
            raise ValueError(
                f"mutant {self.name}: its text occurs {text.count(self.find)} times in {self.file}, not once"
            )
        changed = text.replace(self.find, self.replace)
        compile(changed, self.file, "exec")
        return changed

    def new_words(self) -> set[str]:
        """Return the words that only `replace` has. Unlike those of `find`, a rename leaves them outdated unnoticed."""
        return set(re.findall(r"\w+", self.replace)).difference(re.findall(r"\w+", self.find))


def load() -> tuple[Mutant, ...]:
    """All mutants, by group and then in the order of their file."""
    found: list[Mutant] = []
    for file in sorted(FOLDER.glob("*.toml")):
        tables: dict[str, Any] = tomllib.loads(file.read_text(encoding="utf-8"))
        found += [msgspec.convert({"group": file.stem, **table}, Mutant) for table in tables["mutant"]]
    return tuple(found)
