"""Health names a node that is slow, left drained, or behind a firewall."""

import asyncio

import pytest

from tallymq._shared.cluster.health import Finding, examine
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.admin._nodes import _merge_answers
from tests.support.cli.answers import NOW_MS, node_answer, well


def lagging(*lags_ms: int) -> Survey:
    cluster = well()
    for answer, lag_ms in zip(cluster.answers, lags_ms, strict=True):
        answer.report.load.loop_lag_ms = lag_ms
    return cluster


def findings(cluster: Survey) -> list[Finding]:
    return examine(cluster, {}, NOW_MS).findings


def test_a_slow_node_is_a_notice_that_points_to_drain() -> None:
    (finding,) = findings(lagging(2, 120, 1))
    assert finding.severity == "notice"
    assert finding.message.startswith("n2 is slow")
    assert "`tallymq node drain n2`" in finding.action


@pytest.mark.parametrize(
    "lags_ms",
    [
        pytest.param((120, 40, 90), id="equally busy"),
        pytest.param((25, 1, 1), id="too short to notice"),
        pytest.param((120, 0, 0), id="the others do not report it"),
    ],
)
def test_no_node_is_named_unless_it_stands_out(lags_ms: tuple[int, ...]) -> None:
    assert findings(lagging(*lags_ms)) == []


def test_a_node_that_its_own_work_slows_is_not_to_be_drained() -> None:
    cluster = lagging(2, 120, 1)
    cluster.node("n2").report.load.busy_percent = 90
    (finding,) = findings(cluster)
    assert "`tallymq cluster rebalance`" in finding.action


def test_a_drained_node_is_a_notice_that_points_to_undrain() -> None:
    cluster = well()
    cluster.addresses["n2"].drained = True
    (finding,) = findings(cluster)
    assert finding.severity == "notice"
    assert "`tallymq node undrain n2`" in finding.action


def test_a_drained_node_that_is_still_slow_is_to_be_repaired_first() -> None:
    cluster = lagging(2, 120, 1)
    cluster.addresses["n2"].drained = True
    (finding,) = findings(cluster)
    assert finding.action.startswith("It is drained already. Look for a CPU limit")


@pytest.mark.parametrize(("address", "advice"), [("n3:7070", "firewall"), ("127.0.0.1:1", "Correct --server")])
def test_a_silent_address_is_called_wrong_only_if_no_member_has_it(address: str, advice: str, monkeypatch) -> None:
    monkeypatch.setattr("socket.getaddrinfo", lambda *_, **__: [])
    answers = {each.address: each for each in (node_answer("n1"), node_answer("n2"))}
    answers[address] = Answer("", address, silent="no answer within 5 s")
    forwarded = answers["n3"] = node_answer("n3")
    forwarded.address = "n1:7070"
    (finding,) = findings(asyncio.run(_merge_answers(answers)))
    assert finding.severity == "problem"
    assert advice in finding.action
