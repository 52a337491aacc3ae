"""`message publish --lines` and `message consume`: order, counts, and nothing lost however they end."""

import io
import json
import secrets
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from tallymq.cli.consume import Consumption
from tallymq.cli.failure import Failure
from tallymq.cli.publish import BATCH_BYTES_MAX, read_lines
from tests.cli.canned import Bare, Canned, Refuse
from tests.cli.started import started
from tests.support.cli.answers import STORED, route
from tests.support.cli.outcome import Outcome, Tallymq
from tests.support.nodes import Cluster

pytestmark = pytest.mark.long

Publish = Callable[..., Outcome]


@pytest.fixture
def topic(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setenv("TALLYMQ_SERVER", cluster.addresses)
    return cluster.create_topic(f"t-{secrets.token_hex(4)}").name


@pytest.fixture
def publish(bare_cli: Tallymq, monkeypatch: pytest.MonkeyPatch) -> Publish:
    def run(content: bytes, *words: str) -> Outcome:
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))
        return bare_cli("message", "publish", "--lines", "-o", "json", *words)

    return run


def numbers(count: int) -> bytes:
    return b"".join(b"%d\n" % number for number in range(count))


def consume(bare: Tallymq, topic: str, count: int) -> list[tuple[int, int]]:
    """Consume that many numbers, and return each with its attempt. It does not wait for a lease to expire."""
    words = ("--group", "g", "--count", str(count), "--idle-timeout", "20s", "-o", "json")
    items = map(json.loads, bare("message", "consume", topic, *words).out.splitlines())
    return [(int(item["body"]), item["attempt"]) for item in items]


@pytest.mark.parametrize("chunk_bytes", [1, 3, 4096])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("text", ["a\n\n李 \U0001f600\n", "a\r\n\r\n李 \U0001f600\r\n", "a\n\r\n李 \U0001f600"])
def test_lines_are_the_same_however_they_are_saved_and_read(text: str, encoding: str, chunk_bytes: int) -> None:
    stream = io.BytesIO(text.encode(encoding))
    lines = [line for part in read_lines(lambda _: stream.read(chunk_bytes), "f") for line in part]
    assert lines == [b"a", b"", "李 \U0001f600".encode()]


def test_an_endless_line_is_an_error() -> None:
    with pytest.raises(Failure) as endless:
        list(read_lines(lambda size: b"x" * size, "f"))
    assert endless.value.name == "BATCH_TOO_LARGE"


def test_no_byte_order_mark_of_concatenated_files_is_stored() -> None:
    content = "a\n".encode("utf-8-sig") + "b".encode("utf-8-sig")
    assert list(read_lines(io.BytesIO(content).read, "f")) == [[b"a"], [b"b"]]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32", "gbk"])
@pytest.mark.parametrize("text", ["李\n", "a李\r\nb\r\n"])
def test_no_line_of_another_encoding_is_passed_on(text: str, encoding: str) -> None:
    with pytest.raises(Failure, match="orders is not UTF-8"):
        next(read_lines(io.BytesIO(text.encode(encoding)).read, "orders"))


@pytest.mark.parametrize("end", [b"", b"\n"])
def test_a_later_line_that_is_not_utf_8_is_named(end: bytes) -> None:
    stream = io.BytesIO(b"a\n\nb\ncaf\xe9" + end)
    with pytest.raises(Failure, match="line 4 has bytes of another encoding"):
        list(read_lines(lambda _: stream.read(3), "f"))


@pytest.mark.parametrize(
    ("answer", "in_doubt"), [(Refuse("DISK_FULL"), 0), (Bare(grpc.StatusCode.INTERNAL), 476)], ids=["no", "unknown"]
)
def test_a_failure_says_how_many_were_stored(publish: Publish, server: Canned, answer: object, in_doubt: int) -> None:
    server.will("Route", route(4))
    server.will("Publish", STORED, answer)
    failed = publish(b"\n" + numbers(1_500), "transfers", "--server", server.address)
    assert (failed.code, failed.error["definite"]) == (7, None)
    assert [failed.data[name] for name in ("stored", "next_line", "in_doubt")] == [1_024, 1_026, in_doubt]
    assert "Stopped at line 1026; messages stored before it: 1024." in failed.error["message"]
    assert ("The next 476 may have been stored" in failed.error["message"]) == bool(in_doubt)


@pytest.mark.parametrize(
    ("name", "detail", "stored"),
    [
        ("TOPIC_THROTTLED", "", 2),
        ("LOAD_SHED", "", 2),
        ("OVERLOADED", "", 2),
        ("QUOTA_EXCEEDED", "tenant acme: 5 bytes/s", 2),
        ("QUOTA_EXCEEDED", "tenant acme: 5 stored bytes", 0),
        ("TOPIC_PAUSED", "", 0),
    ],
)
def test_only_a_refusal_that_passes_by_itself_is_waited_for(
    publish: Publish, server: Canned, name: str, detail: str, stored: int
) -> None:
    server.will("Route", route(4))
    server.will("Publish", Refuse(name, detail=detail), STORED)
    assert publish(numbers(2), "transfers", "--server", server.address).data["stored"] == stored


def test_a_refused_batch_that_may_have_arrived_before_is_not_sent_again(publish: Publish, server: Canned) -> None:
    server.will("Route", route(4))
    server.will("Publish", STORED, Bare(grpc.StatusCode.UNAVAILABLE), Refuse("TOPIC_THROTTLED"), STORED)
    failed = publish(numbers(1_030), "transfers", "--server", server.address)
    assert (failed.data["stored"], failed.data["in_doubt"]) == (1_024, 6)


def test_an_import_under_a_rate_limit_stores_each_line_once(
    bare_cli: Tallymq, topic: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tallymq.cli.publish.BATCH_RECORDS_MAX", 150)
    monkeypatch.setattr("tallymq.cli.progress.FIRST_LINE_S", 0)
    (tmp_path / "lines").write_bytes(numbers(200))
    bare_cli("topic", "update", topic, "--max-rate", "75")
    imported = bare_cli("message", "publish", topic, "--lines", "--file", str(tmp_path / "lines"))
    assert imported.code == 0
    assert imported.err.count("Slowing down") == 1
    assert "Publishing the lines: 150 done." in imported.err
    stored = bare_cli("message", "tail", topic, "-n", "300").out
    assert [int(line.split()[-1]) for line in stored.splitlines()] == [*range(200)]


@pytest.mark.parametrize("size", [BATCH_BYTES_MAX - 5, 2 * BATCH_BYTES_MAX])
def test_an_oversized_line_stops_after_those_before_it(publish: Publish, topic: str, size: int) -> None:
    failed = publish(b"1\n\n2\n" + b"x" * size + b"\n3\n", topic)
    assert (failed.code, failed.error["name"]) == (7, "BATCH_TOO_LARGE")
    assert (failed.data["stored"], failed.data["next_line"]) == (2, 4)


def test_empty_input_stores_nothing_and_an_unknown_topic_is_not_found(publish: Publish, topic: str) -> None:
    empty, unknown = publish(b"", topic), publish(b"1\n", "unknown")
    assert (empty.code, empty.data["stored"], unknown.code, unknown.data["stored"]) == (0, 0, 3, 0)


def test_lines_come_back_in_order_and_count_leaves_the_rest(bare_cli: Tallymq, publish: Publish, topic: str) -> None:
    published = publish(b" \n" + numbers(1_200), topic).data
    assert (published["stored"], published["blank_lines"]) == (1_200, 1)
    assert consume(bare_cli, topic, 5) + consume(bare_cli, topic, 1_195) == [(number, 1) for number in range(1_200)]
    idle = bare_cli("message", "consume", topic, "--group", "g", "--idle-timeout", "200ms")
    assert (idle.code, idle.out, idle.err) == (0, "", "")


def test_a_line_is_published_before_the_input_ends(bare_cli: Tallymq, topic: str) -> None:
    with started("message", "publish", topic, "--lines", limit_s=60, stdin=subprocess.PIPE) as running:
        running.stdin.write("7\n")
        running.stdin.flush()
        assert consume(bare_cli, topic, 1) == [(7, 1)]
        running.send_signal(signal.SIGINT)
        assert running.wait(60) == 130
        assert "Stopped at line" in running.stderr.read()


def test_output_is_safe_for_a_terminal_unless_raw(bare_cli: Tallymq, topic: str) -> None:
    bare_cli("message", "publish", topic, "a\x1b[2J\nb")
    assert bare_cli("message", "consume", topic, "--group", "a", "-n", "1").out == "a\\x1b[2J\\nb\n"
    assert bare_cli("message", "consume", topic, "--group", "b", "-n", "1", "--raw").out == "a\x1b[2J\nb\n"


def test_latest_skips_what_is_there(bare_cli: Tallymq, publish: Publish, topic: str) -> None:
    publish(b"1\n", topic)
    assert (
        bare_cli("message", "consume", topic, "--group", "g", "--start-at", "latest", "--idle-timeout", "1ms").out == ""
    )
    publish(b"2\n", topic)
    assert consume(bare_cli, topic, 1) == [(2, 1)]


def test_consume_names_what_is_wrong(bare_cli: Tallymq, topic: str) -> None:
    assert bare_cli("message", "consume", "unknown", "--group", "g").code == 3
    assert bare_cli("message", "consume", topic, "--group", "a b").code == 4
    assert bare_cli("message", "consume", topic, "--group", "g", "--cluster", "other", "--timeout", "200ms").code == 5


@pytest.mark.parametrize(("stop", "code"), [("close", 0), (signal.SIGINT, 130), (signal.SIGTERM, 130)])
def test_messages_that_were_not_written_are_released(
    bare_cli: Tallymq, publish: Publish, topic: str, stop: object, code: int
) -> None:
    """Each line is larger than the pipe, so the second one is still being written."""
    publish(b"".join(b"%d%s\n" % (number, b" " * 300_000) for number in range(4)), topic)
    with started("message", "consume", topic, "--group", "g", limit_s=60) as running:
        assert (int(running.stdout.readline()), running.stdout.read(1)) == (0, "1")
        running.stdout.close() if stop == "close" else running.send_signal(stop)
        assert (running.wait(60), running.stderr.read()) == (code, "Interrupted.\n" if code else "")
    assert sorted(consume(bare_cli, topic, 3)) == [(1, 1), (2, 1), (3, 1)]


@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_export_goes_on_with_the_first_line_that_is_missing(
    bare_cli: Tallymq, publish: Publish, topic: str, stop: signal.Signals
) -> None:
    """The lines are more than the pipe holds, so the signal comes within a batch."""
    publish(b"".join(b"%d%s\n" % (number, b" " * 300) for number in range(900)), topic)
    with started("message", "consume", topic, "--group", "g", limit_s=60) as running:
        lines = [running.stdout.readline() for _ in range(100)]
        running.send_signal(stop)
        assert running.wait(60) == 130
        lines += running.stdout.readlines()
    assert [*map(int, lines)] == [*range(len(lines))]
    assert sorted(consume(bare_cli, topic, 900 - len(lines))) == [(number, 1) for number in range(len(lines), 900)]


def test_an_export_goes_in_batches_and_a_count_within_one_leaves_the_rest(
    bare_cli: Tallymq, publish: Publish, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = []
    write = Consumption._write
    monkeypatch.setattr(Consumption, "_write", lambda self, batch: sizes.append(len(batch)) or write(self, batch))
    publish(numbers(1_000), topic)
    assert consume(bare_cli, topic, 620) == [(number, 1) for number in range(620)]
    assert len(sizes) < 60
    assert sorted(consume(bare_cli, topic, 380)) == [(number, 1) for number in range(620, 1_000)]


def test_output_that_cannot_be_written_acknowledges_nothing(
    bare_cli: Tallymq, publish: Publish, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish(b"1\n", topic)
    with Path(__file__).open(encoding="utf-8") as read_only, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", read_only)
        failed = bare_cli("message", "consume", topic, "--group", "g")
    assert (failed.code, "The output cannot be written" in failed.err) == (1, True)
    assert consume(bare_cli, topic, 1) == [(1, 1)]


def test_a_filter_is_set_by_a_consumer_or_an_operator_and_a_broadcast_has_its_own(
    bare_cli: Tallymq, topic: str
) -> None:
    def printed(*words: str) -> list[str]:
        return sorted(bare_cli("message", "consume", topic, *words).out.split())

    for number, tag in enumerate("abab"):
        bare_cli("message", "publish", topic, str(number), "--tag", tag, "--header", f"n={number}")
    assert printed("--group", topic, "--tags", "a", "--where", "n > 0", "-n", "1") == ["2"]
    assert "n > 0" in bare_cli("group", "show", topic).out
    cleared = bare_cli("group", "update", topic, "--topic", topic, "--tags", "*", "--where", "", "-o", "json")
    assert cleared.data["topic_options"] == []
    assert printed("--broadcast", "--start-at", "earliest", "--tags", "b", "-n", "2") == ["1", "3"]
    assert "position 3" in bare_cli("message", "consume", topic, "--broadcast", "--where", "n ~ 1").err
    assert bare_cli("message", "consume", topic, "--broadcast", "--group", "g").code == 2
