"""The format of scenario files: blocks of commands, a line of dashes, and the expected output."""

from collections.abc import Iterator

DASHES = "----"


def blocks(text: str) -> Iterator[tuple[list[str], list[str]]]:
    """Yield each block as (its lines before the dashes, those after them)."""
    for block in text.strip().split("\n\n"):
        lines = block.split("\n")
        at = lines.index(DASHES) if DASHES in lines else len(lines)
        yield lines[:at], lines[at + 1 :]
