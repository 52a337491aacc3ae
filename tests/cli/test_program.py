"""The CLI as a whole: help for every command, errors without tracebacks, pipes and Ctrl-C."""

import os
import re
import signal
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator

import click
import pytest

from tallymq._base.formats import duration_text, size_text, time_text
from tallymq.cli.program import NOUNS_BY_TASK, root
from tallymq.cli.values import servers
from tallymq.proto import admin_pb2 as admin
from tallymq.proto.refusals import CLIENT, REFUSALS
from tests.cli import replies
from tests.cli.canned import Canned, Hang
from tests.support.cli.outcome import Tallymq

PROGRAM = (sys.executable, "-P", "-m", "tallymq.cli")
DEADLINE_S = 60


def command_lines(command: click.Command, words: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    yield words
    for name, part in getattr(command, "commands", {}).items():
        yield from command_lines(part, (*words, name))


@pytest.mark.parametrize("words", [pytest.param(words, id=" ".join(words)) for words in command_lines(root)])
def test_every_command_has_help_with_an_example(bare_cli: Tallymq, words: tuple[str, ...]) -> None:
    helped = bare_cli(*words, "--help")
    assert helped.code == 0
    assert helped.err == ""
    example = helped.out.partition("Example")[2]
    # A noun's own help lists its verbs, each with its example.
    is_noun = len(words) == 1 and isinstance(root.commands[words[0]], click.Group)
    assert is_noun or " ".join(("tallymq", *words)) in example


def listed(text: str, heading: str) -> dict[str, str]:
    """Return the commands under a heading of a help text, each with its unwrapped summary."""
    section = text.partition(f"\n{heading}:\n")[2].partition("\n\n")[0]
    rows = re.findall(r"^  (\S+) +(.*(?:\n   .*)*)", section, re.MULTILINE)
    return {name: " ".join(re.sub(r"-\n +", "-", summary).split()) for name, summary in rows}


def first_sentence(command: click.Command) -> str:
    return re.split(r"(?<=\.) ", " ".join(str(command.help).split()))[0]


def test_the_help_lists_every_noun_under_one_task_with_its_whole_summary(bare_cli: Tallymq) -> None:
    text = bare_cli("--help").out
    rows = [row for task in NOUNS_BY_TASK for row in listed(text, task).items()]
    assert sorted(rows) == sorted((name, first_sentence(noun)) for name, noun in root.commands.items())


def test_the_help_begins_with_the_everyday_nouns(bare_cli: Tallymq) -> None:
    names = re.findall(r":\n  (\S+) ", bare_cli("--help").out)
    assert names[0] == "topic"


def test_a_noun_lists_its_verbs_with_whole_summaries(bare_cli: Tallymq) -> None:
    for name, noun in root.commands.items():
        verbs = getattr(noun, "commands", {})
        summaries = {verb: first_sentence(command) for verb, command in verbs.items()}
        assert listed(bare_cli(name, "--help").out, "Commands") == summaries


def test_the_version_is_that_of_the_package(bare_cli: Tallymq) -> None:
    shown = bare_cli("--version")
    assert shown.code == 0
    assert shown.out.startswith("tallymq 0.")


@pytest.mark.parametrize("words", [("topik",), ("topic", "make"), ("topic", "create"), ("--colour", "topic", "list")])
def test_a_wrong_command_line_is_a_usage_error(bare_cli: Tallymq, words: tuple[str, ...]) -> None:
    wrong = bare_cli(*words)
    assert (wrong.code, wrong.out) == (2, "")
    assert "Usage: tallymq" in wrong.err


@pytest.mark.parametrize(
    "words", [("-o", "json", "topik"), ("topic", "create", "--output", "json"), ("--colour", "topic", "list", "-ojson")]
)
def test_a_usage_error_is_reported_as_json_too(bare_cli: Tallymq, words: tuple[str, ...]) -> None:
    wrong = bare_cli(*words)
    assert (wrong.code, wrong.out, len(wrong.err.splitlines())) == (2, "", 1)
    assert (wrong.error["exit_code"], wrong.error["definite"], wrong.error["name"]) == (2, True, None)


def test_text_that_is_not_utf_8_is_a_usage_error(bare_cli: Tallymq) -> None:
    assert bare_cli("topic", "show", os.fsdecode(b"\xff")).code == 2


def test_explain_knows_every_code_by_code_and_by_name(bare_cli: Tallymq) -> None:
    listed = bare_cli("explain", "-o", "json").data
    assert [(item["code"], item["name"]) for item in listed] == [(row.code, row.name) for row in REFUSALS + CLIENT]
    by_code, by_name = (bare_cli("explain", word, "-o", "json").data for word in ("tmq-txn-003", "ALREADY_COMMITTED"))
    assert by_code == by_name
    assert by_code["exit_code"] == 4
    of_the_client = bare_cli("explain", "TMQ-SDK-004", "-o", "json").data
    assert (of_the_client["name"], of_the_client["status"], of_the_client["exit_code"]) == ("UNAVAILABLE", None, None)
    people = bare_cli("explain", "TMQ-RAFTLOG-003")
    assert "it may have happened" in people.out


def test_explain_of_an_unknown_code_is_not_found(bare_cli: Tallymq) -> None:
    assert bare_cli("explain", "TMQ-NOBODY-001").code == 3


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_completion_prints_a_script_that_asks_the_program(bare_cli: Tallymq, shell: str) -> None:
    printed = bare_cli("completion", shell)
    assert printed.code == 0
    assert f"_TALLYMQ_COMPLETE={shell}_complete" in printed.out


@pytest.mark.long
def test_the_program_completes_a_partial_command() -> None:
    environment = {**os.environ, "_TALLYMQ_COMPLETE": "bash_complete", "COMP_WORDS": "tallymq trans", "COMP_CWORD": "1"}
    ran = subprocess.run(
        PROGRAM, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False,
        stdin=subprocess.DEVNULL,
    )  # fmt: skip
    assert "transaction" in ran.stdout


@pytest.mark.long
def test_a_closed_output_pipe_is_no_failure(server: Canned) -> None:
    topics = [replies.topic(f"topic-with-a-long-name-{number:04}") for number in range(999)]
    server.will("ListTopics", admin.ListTopicsReply(topics=topics))
    reading, writing = os.pipe()
    os.close(reading)
    try:
        ran = subprocess.run(
            (*PROGRAM, "--server", server.address, "topic", "list"), stdout=writing, stderr=subprocess.PIPE,
            timeout=DEADLINE_S, check=False, stdin=subprocess.DEVNULL,
        )  # fmt: skip
    finally:
        os.close(writing)
    assert (ran.returncode, ran.stderr) == (0, b"")


@pytest.mark.long
def test_a_terminal_that_cannot_encode_chinese_is_no_failure(server: Canned) -> None:
    server.will("GetMessage", admin.GetMessageReply(topic="t", record=replies.record("李雷".encode())))
    plain = {**os.environ, "LC_ALL": "C", "PYTHONCOERCECLOCALE": "0", "PYTHONUTF8": "0", "PYTHONIOENCODING": "ascii"}
    for words, shown in (((), r"\u674e\u96f7"), (("-o", "json"), r'"body": "\u674e\u96f7"')):
        ran = subprocess.run(
            (*PROGRAM, "--server", server.address, *words, "message", "get", replies.ID), env=plain,
            capture_output=True, text=True, timeout=DEADLINE_S, check=False, stdin=subprocess.DEVNULL,
        )  # fmt: skip
        assert (ran.returncode, ran.stderr) == (0, "")
        assert shown in ran.stdout


@pytest.mark.long
@pytest.mark.parametrize(
    ("call", "words", "said"),
    [
        ("ListTopics", ("topic", "list"), "Interrupted.\n"),
        ("CreateTopic", ("topic", "create", "t"), "Interrupted; it may have happened.\n"),
    ],
)
def test_ctrl_c_ends_it_and_tells_what_is_known(server: Canned, call: str, words: tuple[str, ...], said: str) -> None:
    asked = threading.Event()
    server.will(call, Hang(asked))
    running = subprocess.Popen(
        (*PROGRAM, "--server", server.address, *words), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
        stderr=subprocess.PIPE, text=True,
    )  # fmt: skip
    assert asked.wait(DEADLINE_S)
    running.send_signal(signal.SIGINT)
    out, err = running.communicate(timeout=DEADLINE_S)
    assert (running.returncode, out, err) == (130, "", said)


def test_values_are_shown_as_people_read_them() -> None:
    assert [duration_text(value) for value in (0, 500, 90_000, 604_800_000, 90_061_001)] == [
        "0", "500ms", "1m30s", "7d", "1d1h",
    ]  # fmt: skip
    assert [size_text(value) for value in (0, 1023, 1536, 2**30, 2**41)] == [
        "0 B", "1023 B", "1.5 KiB", "1.0 GiB", "2.0 TiB",
    ]  # fmt: skip
    assert [time_text(value) for value in (0, 1, replies.TIME_MS)] == [None, "1970-01-01T00:00:00.001Z", replies.TIME]


def test_addresses_are_read_with_the_usual_port() -> None:
    assert servers("a, b:8070,[::1]:9000,a") == ("a:7070", "b:8070", "[::1]:9000")


@pytest.mark.parametrize("dialect", ["sqlite", "postgresql", "mysql", "mariadb"])
def test_migrate_prints_statements_that_a_database_reads(bare_cli: Tallymq, dialect: str) -> None:
    printed = bare_cli("migrate", dialect)
    assert printed.code == 0
    statement = r"(DO .+ THEN )?CREATE (TABLE|INDEX) IF NOT EXISTS tallymq_"
    made = [line for line in printed.out.splitlines() if re.match(statement, line)]
    assert len(made) == printed.out.count(";\n") >= 2
    assert [item["sql"] for item in bare_cli("migrate", dialect, "-o", "json").data] == [sql[:-1] for sql in made]


def test_the_sqlite_tables_can_be_made_twice(bare_cli: Tallymq) -> None:
    script = bare_cli("migrate", "sqlite").out
    with sqlite3.connect(":memory:") as database:
        database.executescript(script + script)
        names = {name for (name,) in database.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}
    assert {"tallymq_txn", "tallymq_inbox", "tallymq_turn", "tallymq_outbox", "tallymq_relay"} <= names
    database.close()
