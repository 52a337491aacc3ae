"""Run the Raft scenario files: blocks of commands, a line of dashes, and the expected output. See raft/README.md."""

import re
from pathlib import Path

import pytest

from tests.scenarios.raft_language import VERBS, Words, act, begin
from tests.scenarios.raft_world import World
from tests.support.scenario_files import DASHES, blocks

pytestmark = pytest.mark.sample(1, rest="long")

FOLDER = Path(__file__).parent / "raft"
FILES = sorted(FOLDER.glob("*.txt"))


def play(text: str) -> str:
    """Run a scenario and return its text with the actual output."""
    world: World | None = None
    written = []
    for asked, _ in blocks(text):
        told: list[str] = []
        for line in asked:
            if line.startswith("#"):
                continue
            if world is None:
                world = begin(Words(line))
            else:
                act(world, line)
            told += world.lines
            world.lines.clear()
        commands = any(not line.startswith("#") for line in asked)
        written.append("\n".join([*asked, *([DASHES, *told] if commands else [])]))
    return "\n\n".join(written) + "\n"


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_raft_scenario(path: Path, request: pytest.FixtureRequest) -> None:
    text = path.read_text(encoding="utf-8")
    played = play(text)
    if request.config.getoption("--rewrite", default=False):
        path.write_text(played, encoding="utf-8")
    else:
        assert played.split("\n") == text.split("\n")


def test_every_command_is_used_and_explained() -> None:
    lines = {line for path in FILES for line in path.read_text(encoding="utf-8").split("\n")}
    used = {line.removeprefix("quietly ").split(" ")[0] for line in lines}
    explained = (FOLDER / "README.md").read_text(encoding="utf-8")
    assert set(VERBS) <= used
    assert [verb for verb in VERBS if f"`{verb} " not in explained and f"`{verb}`" not in explained] == []


def test_every_scenario_is_in_a_table_and_every_topic_has_its_row() -> None:
    text = (FOLDER / "README.md").read_text(encoding="utf-8")
    topics = text.partition("| topic there |")[2].partition("\n\n")[0].split("\n")[2:]
    assert len(topics) == 28
    assert [row for row in topics if ".txt`" not in row and "does not apply" not in row] == []
    assert set(re.findall(r"`(\w+\.txt)`", text)) == {path.name for path in FILES}
