"""Tables have borders on a wide enough terminal and are plain elsewhere. Cells are never truncated."""

import io
import re
import sys
from pathlib import Path

import pytest

from tallymq.cli.exits import Exit
from tallymq.cli.printer import Column, Printer
from tallymq.cli.program import root
from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Canned
from tests.support.cli.outcome import Tallymq, Terminal

DOCUMENT = Path(__file__).resolve().parents[2] / "docs" / "cli.md"
COLUMNS = (Column("NAME", "name"), Column("COUNT", "count", right=True))
ITEMS = [{"name": "[red]李雷[/red]", "count": 7}, {"name": "x" * 60, "count": None}]


def printed(out: io.StringIO) -> str:
    Printer("table", out).list(ITEMS, COLUMNS, "nothing")
    return out.getvalue()


@pytest.mark.parametrize(
    "text",
    [
        "\U0001f468\u200d\U0001f469\u200d\U0001f467 \u2764\ufe0f \U0001fae9",
        "\U0001f3f4\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
        "\u0645\u06cc\u200c\u0631\u0648\u0645 \u05d0\u200f.",
        "李\u3000雷 10\u00a0kg \u0e01\u200b\u0e02",
    ],
    ids=["emoji", "flag", "right to left", "spaces"],
)
def test_a_table_shows_ordinary_writing_unchanged(text: str) -> None:
    out = io.StringIO()
    Printer("table", out).table([{"name": text, "count": 1}], COLUMNS)
    assert out.getvalue().splitlines()[1].startswith(text)


@pytest.mark.parametrize(
    "control", "\x00\n\r\x1b\x7f\x9b\u2028\u202a\u202e\u2066\u2069\u200b\udc80\U000e0041", ids=ascii
)
def test_a_table_escapes_control_characters(control: str) -> None:
    out = io.StringIO()
    Printer("table", out).table([{"name": f"a{control}b", "count": 1}], COLUMNS)
    assert out.getvalue().splitlines()[1].startswith(f"a{ascii(control)[1:-1]}b")


def test_a_wide_terminal_gets_a_table_with_borders(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "100")
    text = printed(Terminal())
    assert "───" in text
    assert "[red]李雷[/red]" in text, "what others wrote is not markup"
    assert "x" * 60 in text


def test_a_narrow_terminal_gets_whole_cells(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "40")
    assert "x" * 60 in printed(Terminal())


def test_a_table_of_thousands_of_rows_is_plain(monkeypatch: pytest.MonkeyPatch) -> None:
    """Drawing its borders would take longer than all the requests to the service."""
    monkeypatch.setenv("COLUMNS", "100")
    out = Terminal()
    Printer("table", out).list([ITEMS[0]] * 1_001, COLUMNS, "nothing")
    assert len(out.getvalue().splitlines()) == 1 + 1_001
    assert "───" not in out.getvalue()


def test_a_file_gets_plain_aligned_columns() -> None:
    lines = printed(io.StringIO()).splitlines()
    assert lines == ["NAME" + " " * 58 + "COUNT", "[red]李雷[/red]" + " " * 51 + "7", "x" * 60 + "      -"]


@pytest.mark.parametrize(("answer", "code", "asked"), [("y\n", 0, 1), ("n\n", 1, 0), ("\n", 1, 0)])
def test_what_cannot_be_undone_is_asked_at_a_terminal(
    tallymq: Tallymq, server: Canned, monkeypatch: pytest.MonkeyPatch, answer: str, code: int, asked: int
) -> None:
    server.will("DeleteTopic", admin.DeleteTopicReply())
    monkeypatch.setattr(sys, "stdin", Terminal(answer))
    done = tallymq("topic", "delete", "transfers")
    assert (done.code, len(server.asked["DeleteTopic"])) == (code, asked)
    assert "Delete transfers and all messages in it permanently?" in done.err
    if code:
        assert "It certainly did not happen." in done.err


def test_the_document_names_every_command_and_exit_code() -> None:
    text = DOCUMENT.read_text(encoding="utf-8")
    index = text.partition("\n## ")[0].splitlines()
    for noun, command in root.commands.items():
        rows = "".join(line for line in index if f"`{noun} " in line or f"`{noun}`" in line)
        assert rows, noun
        for verb in getattr(command, "commands", {}):
            assert f"`{noun} {verb}`" in rows or f"`{verb}`" in rows, f"{noun} {verb}"
    meanings = dict(re.findall(r"(\d+) ([a-z ]+)", str(root.help).partition("Exit codes:")[2]))
    for code in Exit:
        assert f"| {int(code)} | {meanings[str(int(code))]}" in text


def keys(value: object) -> set[str]:
    if isinstance(value, dict):
        return set(value) | {key for part in value.values() for key in keys(part)}
    return {key for part in value for key in keys(part)} if isinstance(value, list) else set()


def test_the_document_names_every_field_that_is_printed(tallymq: Tallymq, server: Canned) -> None:
    server.will("GetTopic", admin.GetTopicReply(topic=replies.topic(with_queues=True)))
    server.will("GetMessage", admin.GetMessageReply(transaction=replies.transaction(), record=replies.record()))
    server.will("GetGroup", admin.GetGroupReply(group=replies.group(with_queues=True)))
    server.will("GetClusterStatus", replies.status())
    steps = [admin.PlanStep(kind=admin.PLAN_STEP_KIND_JOIN, node="n", text="n joins.")]
    server.will("GetOperation", admin.GetOperationReply())
    server.will("CancelOperation", admin.CancelOperationReply(steps=steps))
    server.will("TransferShard", admin.TransferShardReply(steps=steps))
    server.will("RemoveNode", admin.RemoveNodeReply(steps=steps))
    text = DOCUMENT.with_name("cli-json.md").read_text(encoding="utf-8")
    for words in (("topic", "show", "t"), ("message", "get", replies.ID), ("group", "show", "g"),
                  ("cluster", "status"), ("explain", "TMQ-TXN-001"), ("operation", "show", "7"),
                  ("operation", "cancel", "7", "--dry-run"), ("shard", "transfer", "0", "n", "--dry-run"),
                  ("node", "remove", "n", "--dry-run")):  # fmt: skip
        shown = tallymq(*words, "-o", "json")
        assert shown.code == 0
        names = {key.removesuffix("_str") for key in keys(shown.data)}
        missing = {key for key in names if f"`{key}`" not in text and f"{key}," not in text}
        missing = {key for key in missing if f", {key}}}" not in text}
        assert missing == set(), words
