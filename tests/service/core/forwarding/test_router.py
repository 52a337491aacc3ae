"""Which failures the router retries, where, and what it finally reports."""

import asyncio
from types import SimpleNamespace

import pytest

from tallymq.proto.refusals import Error
from tallymq.service.core.access import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.rpc import Unreachable
from tallymq.service.core.lifecycle import deadline
from tests.support.operations import BY_NAME

IDEMPOTENT, OTHER = BY_NAME["release"], BY_NAME["fetch"]


def route(method, *answers, shard=1, outdated="", peers=("a",)):
    """Return the nodes that get asked, and a call to the leader `a` whose attempts end with `answers`."""
    asked = []

    async def call(node, *_, **__):
        asked.append(node)
        answer = answers[min(len(asked), len(answers)) - 1]
        if answer is None:
            await asyncio.Event().wait()
        if isinstance(answer, Refused):
            raise answer
        return answer

    directory = SimpleNamespace(leader={0: "m", 1: "a"}.get, is_outdated=outdated.__eq__, redirected=lambda *_: None)
    rpc = SimpleNamespace(call=call, peers=lambda: peers)
    return asked, Router(directory, rpc, None).call(shard, method, [Principal()], {"shard": 1})


@pytest.mark.parametrize(
    ("name", "first"), [("admin.topics.get_topic", "m"), ("read_queues", "a"), ("admin.backups.get_backup_page", "any")]
)
async def test_a_call_goes_first_to_where_its_row_says(name, first):
    asked, call = route(BY_NAME[name], "done", shard=None, peers=["any"])
    assert (await call, asked) == ("done", [first])


async def test_a_redirect_is_followed_but_never_two_in_a_row():
    asked, call = route(OTHER, Refused(Error.NOT_LEADER, leader="b"), Refused(Error.NOT_LEADER, leader="c"), "done")
    assert (await call, asked) == ("done", ["a", "b", "a"])


async def test_an_idempotent_call_is_repeated_when_a_leader_is_silent_or_lost(monkeypatch):
    monkeypatch.setattr("tallymq.service.core.forwarding.router.ANSWER_S_MIN", 0.01)
    asked, call = route(IDEMPOTENT, None, Refused(Error.OUTCOME_UNKNOWN), Unreachable("a"), "done")
    assert (await call, len(asked)) == ("done", 4)


@pytest.mark.parametrize(("peers", "expected"), [("ab", "abb"), ("a", "aaa")])
async def test_a_gateway_looks_for_the_leader_at_other_nodes_than_a_silent_one(monkeypatch, peers, expected):
    monkeypatch.setattr("tallymq.service.core.forwarding.router.ANSWER_S_MIN", 0.01)
    asked, call = route(IDEMPOTENT, None, Refused(Error.NOT_LEADER), "done", shard=2, peers=peers)
    assert (await call, "".join(asked)) == ("done", expected)


@pytest.mark.parametrize(
    ("method", "errors", "reported"),
    [
        (OTHER, ["OUTCOME_UNKNOWN"], "OUTCOME_UNKNOWN"),
        (IDEMPOTENT, ["OVERLOADED"], "OVERLOADED"),
        (IDEMPOTENT, ["OUTCOME_UNKNOWN", "OVERLOADED"], "OUTCOME_UNKNOWN"),
        (IDEMPOTENT, ["OUTCOME_UNKNOWN", "DEADLINE_PASSED"], "OUTCOME_UNKNOWN"),
        (IDEMPOTENT, ["OUTCOME_UNKNOWN", "ALREADY_COMMITTED"], "ALREADY_COMMITTED"),
        (BY_NAME["publish"], ["OUTCOME_UNKNOWN", "TOPIC_DELETING"], "OUTCOME_UNKNOWN"),
        (BY_NAME["publish"], ["NOT_LEADER", "TOPIC_DELETING"], "TOPIC_DELETING"),
        (BY_NAME["publish"], ["OUTCOME_UNKNOWN", "MALFORMED_BATCH"], "MALFORMED_BATCH"),
    ],
)
async def test_an_error_is_definite_only_if_no_attempt_may_have_had_an_effect(method, errors, reported):
    asked, call = route(method, *[Refused(Error[name]) for name in errors], "not reached")
    with pytest.raises(Refused, match=reported):
        await call
    assert len(asked) == len(errors)


@pytest.mark.parametrize(
    ("errors", "is_definite"),
    [
        (["NOT_LEADER", "UNKNOWN_GROUP"], True),
        (["OUTCOME_UNKNOWN", "NOT_LEADER", "UNKNOWN_GROUP"], False),
        (["OUTCOME_UNKNOWN", "UNAUTHENTICATED"], False),
        (["OUTCOME_UNKNOWN", "ALREADY_COMMITTED"], True),
    ],
)
async def test_a_rejected_retry_keeps_its_name_but_is_not_definite(errors, is_definite):
    with pytest.raises(Refused, match=errors[-1]) as caught:
        await route(IDEMPOTENT, *[Refused(Error[name]) for name in errors])[1]
    assert caught.value.row.definite == is_definite


@pytest.mark.parametrize("error", [Unreachable("a"), Refused(Error.NOT_LEADER, "shard 1", "host:1")])
async def test_retrying_ends_at_the_deadline_without_naming_another_address(error):
    with deadline(0.1), pytest.raises(Refused, match="NOT_LEADER") as caught:
        await route(IDEMPOTENT, error)[1]
    assert caught.value.leader_address == ""


async def test_a_node_that_would_ignore_the_call_is_not_asked():
    asked, call = route(IDEMPOTENT, "done", outdated="a")
    with pytest.raises(Refused, match="UPGRADE_UNFINISHED"):
        await call
    assert asked == []


async def test_a_gateway_gives_up_early_only_while_it_reaches_no_node(monkeypatch):
    monkeypatch.setattr("tallymq.service.core.forwarding.router.UNLINKED_S", 0.1)
    monkeypatch.setattr("tallymq.service.core.forwarding.router.PAUSE_S_MAX", 0.05)
    answers = [Unreachable("a")] * 4 + ["done"]
    assert await route(IDEMPOTENT, *answers, peers=["b"])[1] == "done"
    with pytest.raises(Refused, match="NOT_LEADER"):
        await route(IDEMPOTENT, *answers, peers=[])[1]
