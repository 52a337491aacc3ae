"""Which failures the router retries, where, and what it finally reports."""

import asyncio
from types import SimpleNamespace

import pytest

from tallymq.proto.refusals import Error
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding import router
from tallymq.service.core.forwarding.router import Router
from tallymq.service.core.forwarding.rpc import Unreachable
from tallymq.service.core.lifecycle import deadline
from tallymq.service.core.signals import Signal
from tests.support.operations import BY_NAME
from tests.support.waiting import until

IDEMPOTENT, OTHER = BY_NAME["release"], BY_NAME["fetch"]


def route(method, *answers, shard=1, peers=("a",), leaders=None, local=None, changed=None):
    """Return the nodes that get asked, and a call to the leader `a` whose attempts end with `answers`.

    With `local`, the call starts on a node of that name, which knows no leader. The cluster then has three nodes.
    """
    asked = []

    async def call(node, *_, **__):
        asked.append(node)
        answer = answers[min(len(asked), len(answers)) - 1]
        if answer is None:
            await asyncio.Event().wait()
        if isinstance(answer, Refused):
            raise answer
        return answer

    async def run(*_):
        raise Refused(Error.NOT_LEADER)

    directory = SimpleNamespace(
        leader=({0: "m", 1: "a"} if leaders is None else leaders).get,
        leader_changed=changed or Signal(),
        cut_off_shards=lambda _: [],
        is_enough=lambda count: count > 0,
        redirected=lambda *_: None,
    )
    rpc = SimpleNamespace(call=call, peers=lambda: peers)
    here = local and SimpleNamespace(node=local, run=run)
    return asked, Router(directory, rpc, here).call(shard, method, [Principal()], {"shard": 1})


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


@pytest.fixture
def _impatient(monkeypatch):
    monkeypatch.setattr(router, "CUT_OFF_S", 0.0)
    monkeypatch.setattr(router, "PROBE_S", 1e3)


@pytest.mark.usefixtures("_impatient")
@pytest.mark.parametrize("local", [None, "c"], ids=["gateway", "node"])
async def test_a_call_outlasts_a_long_election(local):
    answers = [Refused(Error.NOT_LEADER)] * 2 + ["done"]
    assert await route(IDEMPOTENT, *answers, peers=["b"], leaders={}, local=local)[1] == "done"


@pytest.mark.usefixtures("_impatient")
@pytest.mark.parametrize("local", [None, "c"], ids=["gateway", "node"])
@pytest.mark.parametrize(
    ("peers", "answer", "shard", "said"),
    [
        ([], Unreachable("a"), 1, "(too few nodes|no link to any node)"),
        (["b"], Refused(Error.NOT_LEADER, leader="a"), 1, "cut off from the leader, a"),
        (["b"], Refused(Error.NOT_LEADER, leader="a"), None, "cut off from the leader, a"),
    ],
)
async def test_a_server_that_is_cut_off_gives_up_early(local, peers, answer, shard, said):
    method = IDEMPOTENT if shard else BY_NAME["route"]
    with pytest.raises(Refused, match=f"NOT_LEADER.*{said}"):
        await route(method, answer, "not reached", shard=shard, peers=peers, leaders={}, local=local)[1]


@pytest.mark.usefixtures("_impatient")
async def test_a_node_whose_links_are_silent_gives_up_before_they_close(monkeypatch):
    monkeypatch.setattr(router, "PROBE_S", 0.01)
    asked, call = route(IDEMPOTENT, None, peers=["a", "b"], leaders={}, local="c")
    with pytest.raises(Refused, match="OUTCOME_UNKNOWN"):
        await call
    assert sorted(asked) == ["a", "b"]


@pytest.mark.parametrize("first", [None, Refused(Error.NOT_LEADER)], ids=["waiting for a reply", "pausing"])
async def test_a_new_leader_wakes_a_waiting_call(monkeypatch, first):
    for name in ("ANSWER_S_MIN", "PAUSE_S_MIN", "RETRYING_S_DEFAULT"):
        monkeypatch.setattr(router, name, 1e6 if name.startswith("RETRYING") else 1e3)
    leaders, changed = {1: "a"}, Signal()
    asked, call = route(IDEMPOTENT, first, "done", leaders=leaders, changed=changed)
    calling = asyncio.ensure_future(call)
    await until(lambda: asked)
    leaders[1] = "b"
    changed(1)
    await until(calling.done)
    assert (await calling, asked) == ("done", ["a", "b"])


async def test_a_new_leader_does_not_interrupt_a_call_that_cannot_be_repeated(monkeypatch):
    monkeypatch.setattr("tallymq.service.core.forwarding.leader_waits.LATE_REPLY_S", 0.0)
    leaders, changed = {1: "a"}, Signal()
    calls = [route(method, None, "done", leaders=leaders, changed=changed) for method in (OTHER, IDEMPOTENT)]
    other, idempotent = (asyncio.ensure_future(call) for _, call in calls)
    await until(lambda: all(asked for asked, _ in calls))
    leaders[1] = "b"
    changed(1)
    assert (await idempotent, other.done()) == ("done", False)
    other.cancel()


@pytest.mark.parametrize("heir", [Refused(Error.NOT_LEADER), Unreachable("b")], ids=["not ready", "unreachable"])
async def test_a_failed_redirect_is_followed_by_a_pause(monkeypatch, heir):
    for name in ("PAUSE_S_MIN", "RETRYING_S_DEFAULT"):
        monkeypatch.setattr(router, name, 1e6 if name.startswith("RETRYING") else 1e3)
    asked, call = route(IDEMPOTENT, Refused(Error.NOT_LEADER, leader="b"), heir, "not reached")
    calling = asyncio.ensure_future(call)
    await until(lambda: len(asked) > 1)
    assert asked == ["a", "b"]
    calling.cancel()
