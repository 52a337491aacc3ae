"""Server selection: the CLI follows the leader, skips dead nodes, and explains when none answers."""

import socket
from collections.abc import Iterator

import grpc
import pytest

from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Bare, Canned, Garbled, Hang, Refuse
from tests.support.cli.outcome import Tallymq

CREATED = admin.CreateTopicReply(topic=replies.topic())


@pytest.fixture
def dead() -> Iterator[str]:
    """An address that is reserved during the test, and on which nothing listens."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{taken.getsockname()[1]}"


def test_the_leader_is_followed(tallymq: Tallymq, server: Canned, other: Canned) -> None:
    server.will("CreateTopic", Refuse("NOT_LEADER", leader_address=other.address))
    other.will("CreateTopic", CREATED)
    assert tallymq("topic", "create", "transfers").code == 0
    assert (len(server.asked["CreateTopic"]), len(other.asked["CreateTopic"])) == (1, 1)


def test_a_redirect_loop_between_two_nodes_ends(bare_cli: Tallymq, server: Canned, other: Canned) -> None:
    server.will("CreateTopic", Refuse("NOT_LEADER", leader_address=other.address))
    other.will("CreateTopic", Refuse("NOT_LEADER", leader_address=server.address))
    addresses = f"{server.address},{other.address}"
    failed = bare_cli("--server", addresses, "--timeout", "2s", "topic", "create", "transfers", "-o", "json")
    assert failed.code == 5
    assert failed.error["name"] == "NOT_LEADER"
    assert failed.error["definite"] is True
    assert len(server.asked["CreateTopic"]) + len(other.asked["CreateTopic"]) < 30


def test_an_election_is_waited_for(tallymq: Tallymq, server: Canned) -> None:
    server.will("CreateTopic", Refuse("NOT_LEADER"), Refuse("NOT_LEADER"), CREATED)
    assert tallymq("topic", "create", "transfers").code == 0


def test_no_retry_starts_without_time_for_a_reply(tallymq: Tallymq, server: Canned) -> None:
    """A retry that times out has an unknown outcome, whereas the rejection is definite."""
    server.will("CreateTopic", Refuse("NOT_LEADER"), Refuse("NOT_LEADER"), Hang())
    failed = tallymq("topic", "create", "transfers", "--timeout", "600ms", "-o", "json")
    assert (failed.error["name"], failed.error["definite"]) == ("NOT_LEADER", True)


def test_a_lasting_lack_of_a_leader_gives_advice(tallymq: Tallymq, server: Canned) -> None:
    server.will("CreateTopic", Refuse("NOT_LEADER", detail="shard 7"))
    failed = tallymq("topic", "create", "transfers", "--timeout", "2s", "-o", "json")
    assert (failed.code, failed.error["name"], failed.error["definite"]) == (5, "NOT_LEADER", True)
    assert failed.error["message"].startswith("There is no leader: for 2 s no server knew of one. The last")
    assert failed.error["message"].endswith("shard 7)"), "which one that is"
    assert "cluster health" in failed.error["hint"]


def test_a_dead_server_is_skipped(bare_cli: Tallymq, server: Canned, dead: str) -> None:
    server.will("CreateTopic", CREATED)
    assert bare_cli("--server", f"{dead},{server.address}", "topic", "create", "transfers").code == 0


def test_a_read_of_damaged_data_is_retried_on_the_next_server(bare_cli: Tallymq, server: Canned, other: Canned) -> None:
    server.will("GetMessage", Refuse("BODY_DAMAGED"))
    other.will("GetMessage", admin.GetMessageReply(topic="transfers", record=replies.record(b"whole")))
    got = bare_cli("--server", f"{server.address},{other.address}", "message", "get", replies.ID, "--raw")
    assert (got.code, got.out) == (0, "whole")


def test_an_unreachable_leader_is_skipped(tallymq: Tallymq, server: Canned, dead: str) -> None:
    server.will("CreateTopic", Refuse("NOT_LEADER", leader_address=dead), CREATED)
    assert tallymq("topic", "create", "transfers").code == 0


def test_no_reachable_server_is_a_definite_unavailable_error(bare_cli: Tallymq, dead: str) -> None:
    failed = bare_cli("--server", dead, "topic", "create", "transfers")
    assert failed.code == 5
    assert failed.err == (
        f"error: No server can be reached: {dead} (connection refused).\n"
        "  code: UNAVAILABLE\n"
        "  hint: Is a node running there? `tallymqd` starts one. Compare --server and the TLS options (--tls-ca).\n"
        "  It certainly did not happen.\n"
    )


def test_a_timeout_leaves_the_outcome_unknown(tallymq: Tallymq, server: Canned) -> None:
    server.will("CreateTopic", Hang())
    failed = tallymq("topic", "create", "transfers", "--timeout", "300ms", "-o", "json")
    assert failed.code == 5
    assert (failed.error["name"], failed.error["definite"]) == ("DEADLINE_EXCEEDED", False)


def test_a_rejection_after_an_unanswered_attempt_is_not_definite(
    bare_cli: Tallymq, server: Canned, other: Canned
) -> None:
    server.will("CreateTopic", Refuse("OUTCOME_UNKNOWN"))
    other.will("CreateTopic", Refuse("TOPIC_DELETING"))
    failed = bare_cli("--server", f"{server.address},{other.address}", "topic", "create", "transfers", "-o", "json")
    assert failed.code == 4
    assert (failed.error["name"], failed.error["definite"]) == ("TOPIC_DELETING", False)


@pytest.mark.parametrize(
    ("answer", "code"),
    [
        (Refuse("FOREIGN_HANDLE"), 6),
        (Refuse("CERTIFICATE_REQUIRED"), 6),
        (Refuse("OVERLOADED"), 5),
        (Refuse("SHUTTING_DOWN"), 5),
        (Refuse("ILLEGAL_NAME"), 4),
        (Refuse("INTERNAL_ERROR"), 1),
        (Refuse("BODY_DAMAGED"), 1),
        (Bare(grpc.StatusCode.PERMISSION_DENIED), 6),
        (Bare(grpc.StatusCode.UNIMPLEMENTED), 1),
        (Bare(grpc.StatusCode.INTERNAL, "what a proxy says"), 1),
        (Garbled("FOREIGN_HANDLE"), 6),
    ],
)
def test_every_kind_of_failure_has_its_exit_code(tallymq: Tallymq, server: Canned, answer: object, code: int) -> None:
    server.will("CreateTopic", answer)
    assert tallymq("topic", "create", "transfers").code == code


@pytest.mark.parametrize(
    "words",
    [
        ("--server", "no port here"),
        ("--server", "localhost:99999"),
        ("--cluster", "the bank"),
        ("--timeout", "5"),
        ("--timeout", "0"),
        ("--tls-cert", "x.pem"),
        ("--tls-cert", "x.pem", "--tls-key", "y.pem"),
        ("--tls-ca", "there-is-no-such-file.pem"),
        ("-o", "yaml"),
    ],
)
def test_an_invalid_global_option_is_a_usage_error(bare_cli: Tallymq, words: tuple[str, ...]) -> None:
    wrong = bare_cli(*words, "topic", "list")
    assert wrong.code == 2
    assert "Traceback" not in wrong.err


def test_global_options_may_stand_last_and_come_from_the_environment(
    bare_cli: Tallymq, server: Canned, dead: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.will("ListTopics", admin.ListTopicsReply())
    monkeypatch.setenv("TALLYMQ_SERVER", server.address)
    monkeypatch.setenv("TALLYMQ_OUTPUT", "json")
    assert bare_cli("topic", "list").data == []
    assert bare_cli("topic", "list", "--server", dead).code == 5
