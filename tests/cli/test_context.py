"""`tallymq context`: saved options, their precedence, and a file that is never damaged or lost."""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tallymq.cli import context_file
from tallymq.cli.command import complete_context
from tallymq.cli.context_file import Context, contexts_path, editing_contexts, read_contexts
from tallymq.proto import admin_pb2 as admin
from tests.cli.canned import Canned, canned_server
from tests.support.cli.outcome import Tallymq


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return tmp_path / "tallymq" / "contexts.json"


def write(file: Path, content: bytes) -> None:
    file.parent.mkdir()
    file.write_bytes(content)


def test_no_test_reads_the_contexts_of_the_user() -> None:
    assert contexts_path().parents[1].name.startswith("tallymq-config-")


def test_contexts_are_added_used_listed_and_removed(bare_cli: Tallymq, file: Path) -> None:
    assert bare_cli("context", "list", "-o", "json").data == []
    assert bare_cli("context", "add", "prod", "--server", "tally://a,b:1", "--cluster", "bank").code == 0
    assert bare_cli("--server", "c", "context", "add", "本地", "--use").code == 0
    assert (file.stat().st_mode & 0o777, file.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    listed = bare_cli("context", "list", "-o", "json").data
    assert [(item["name"], item["current"], item["servers"], item["cluster"]) for item in listed] == [
        ("prod", False, ["a:7070", "b:1"], "bank"),
        ("本地", True, ["c:7070"], None),
    ]
    assert complete_context(None, None, "p") == ["prod"]
    assert bare_cli("context", "use", "prod", "-o", "json").data == {"current": "prod"}
    assert bare_cli("context", "remove", "prod").code == 0
    assert read_contexts() == context_file.Contexts(None, {"本地": Context("c:7070")})
    assert list(file.parent.iterdir()) == [file]


@pytest.mark.parametrize(
    ("words", "code"),
    [
        ("context add prod --server other", 4),
        ("context add new", 2),
        ("context add a/b --server a", 2),
        ("context add new --server a --tls-ca missing.pem", 2),
        ("context use other", 3),
        ("context use", 2),
        ("context remove other", 3),
        ("--context other topic list", 3),
    ],
)
def test_a_mistake_changes_nothing(
    bare_cli: Tallymq, file: Path, words: str, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    bare_cli("context", "add", "prod", "--server", "a")
    before = file.read_bytes()
    monkeypatch.setenv("TALLYMQ_SERVER", "never-saved")
    assert bare_cli(*words.split()).code == code
    assert (file.read_bytes(), list(file.parent.iterdir())) == (before, [file])


def test_a_flag_overrides_the_environment_which_overrides_the_context(
    bare_cli: Tallymq, file: Path, server: Canned, monkeypatch: pytest.MonkeyPatch
) -> None:
    def asked(*words: str) -> Canned:
        assert bare_cli("topic", "list", *words).code == 0
        return next(each for each in (server, other) if each.asked.pop("ListTopics", None))

    with canned_server() as other:
        for name, each in (("other", other), ("main", server)):
            each.will("ListTopics", admin.ListTopicsReply())
            bare_cli("context", "add", name, "--server", each.address, "--use")
        assert (asked(), asked("--context", "other")) == (server, other)
        monkeypatch.setenv("TALLYMQ_CONTEXT", "other")
        assert (asked(), asked("--context", "main")) == (other, server)
        monkeypatch.setenv("TALLYMQ_SERVER", server.address)
        assert (asked(), asked("--server", other.address)) == (server, other)
        assert "TALLYMQ_SERVER is set" in bare_cli("context", "use", "other").err


def test_tls_files_are_saved_by_absolute_path(
    bare_cli: Tallymq, file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("ca.pem").write_text("-----BEGIN CERTIFICATE-----", encoding="ascii")
    bare_cli("context", "add", "prod", "--server", "127.0.0.1:1", "--tls-ca", "ca.pem", "--use")
    Path("ca.pem").unlink()
    assert f"{tmp_path / 'ca.pem'} cannot be read" in bare_cli("topic", "list").err


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b'{"contexts": {\n"a": {"server": "a",}}}', "line 2"),
        (b'{"contexts": {"a": {"server": "a", "tls": "x"}}}', "context 'a': Object contains unknown field `tls`"),
        (b'{"contexts": {"a": {"server": "a b"}}}', "context 'a': 'a b' is not an address"),
        (b'{"contexts": {"a": {"server": "a"}, "a": {"server": "b"}}}', "'a' occurs twice"),
        (b'{"contexts": []}', "Expected `object`"),
        (b"\xff\x00\xfe", "cannot be used"),
        pytest.param(b"[" * 1_000_000, "cannot be used", id="nested"),
        pytest.param(b"{}" + b" " * 2**20, "larger than 1.0 MiB", id="large"),
    ],
)
def test_a_damaged_file_is_reported_and_kept(bare_cli: Tallymq, file: Path, content: bytes, reason: str) -> None:
    write(file, content)
    for words in ("context add b --server b --force", "context use --none", "context list", "topic list"):
        failed = bare_cli(*words.split())
        assert (failed.code, str(file) in failed.err, reason in failed.err) == (1, True, True)
    assert (file.read_bytes(), list(file.parent.iterdir())) == (content, [file])


def test_a_current_context_that_does_not_exist_is_never_ignored(bare_cli: Tallymq, file: Path) -> None:
    write(file, b'{"current": "Prod", "contexts": {"prod": {"server": "a"}}}')
    assert (bare_cli("topic", "list").code, "'Prod' does not exist" in bare_cli("context", "list").err) == (3, True)
    assert bare_cli("context", "use", "prod").code == 0


def test_a_damaged_file_can_be_bypassed(tallymq: Tallymq, file: Path, server: Canned) -> None:
    write(file, b"{")
    server.will("ListTopics", admin.ListTopicsReply())
    assert (tallymq("--context", "", "topic", "list").code, tallymq("explain").code) == (0, 0)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_hand_written_file_is_read(bare_cli: Tallymq, file: Path, encoding: str) -> None:
    saved = {"server": " tally://a:1, b ", "tls_ca": "~/ca.pem", "tls_key": "me.pem"}
    write(file, json.dumps({"contexts": {"a": saved}}, indent=1).replace("\n", "\r\n").encode(encoding))
    (item,) = bare_cli("context", "list", "-o", "json").data
    assert item["servers"] == ["a:1", "b:7070"]
    assert (item["tls_ca"], item["tls_key"]) == (str(Path.home() / "ca.pem"), str(file.with_name("me.pem")))


def test_a_file_in_utf_16_is_refused_by_name(bare_cli: Tallymq, file: Path) -> None:
    write(file, "{}".encode("utf-16"))
    assert f"{file} cannot be used: it is not UTF-8" in bare_cli("context", "list", "-o", "json").error["message"]


def test_concurrent_editors_lose_nothing_and_keep_a_symbolic_link(file: Path, tmp_path: Path) -> None:
    file.parent.mkdir()
    file.symlink_to(tmp_path / "dotfile")

    def add(name: str) -> None:
        with editing_contexts() as stored:
            stored.contexts[name] = Context(name)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(add, "abcd"))
    assert (sorted(read_contexts().contexts), file.is_symlink()) == (list("abcd"), True)


def test_a_failed_write_keeps_the_old_file(bare_cli: Tallymq, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def disk_full(_: int) -> None:
        raise OSError(28, "No space left on device")

    write(file, b"{}")
    monkeypatch.setattr(os, "fsync", disk_full)
    assert "No space left" in bare_cli("context", "add", "a", "--server", "a").err
    assert (file.read_bytes(), list(file.parent.iterdir())) == (b"{}", [file])


def test_an_abandoned_lock_is_named(bare_cli: Tallymq, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(context_file, "LOCK_WAIT_S", 0)
    write(file.with_name("contexts.json.lock"), b"")
    assert f"delete {file}.lock" in bare_cli("context", "use", "--none").err
