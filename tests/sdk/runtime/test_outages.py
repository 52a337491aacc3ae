"""`circuit_breaker` and `fail_fast` on the blocking client and in Django. The conformance suite runs the async one."""

from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

from tallymq import ConfigurationError, OutcomeUnknown, Tally, Unavailable, UnknownTopic
from tallymq._produce import circuit_breaker
from tallymq._runtime import background_start, health
from tallymq.memory import Broker
from tests.support.ports import free_port
from tests.support.tcp_proxy import TcpProxy
from tests.support.waiting import DEADLINE_S, wait_for


def test_only_one_publish_waits_for_a_broker_that_is_down(memory_broker, monkeypatch):
    monkeypatch.setattr(circuit_breaker, "UNREACHABLE_S_MIN", 0)
    with ThreadPoolExecutor(2) as threads, Tally(memory_broker.url, circuit_breaker=True, timeout_s=600) as tally:
        with memory_broker.unreachable():
            ending = as_completed([threads.submit(tally.publish, "t", "waiting") for _ in range(2)], DEADLINE_S)
            assert isinstance(next(ending).exception(), OutcomeUnknown | Unavailable)
            with pytest.raises(Unavailable, match="The broker is down"):
                tally.publish("t", "refused")
        next(ending).result()
        list(threads.map(tally.publish, "tt", ["later"] * 2))
    assert sorted(each.text() for each in memory_broker.messages("t")) == ["later", "later", "waiting"]


def test_a_start_during_an_outage_outlasts_timeouts_and_a_missing_topic(monkeypatch, caplog):
    monkeypatch.setattr(background_start, "WAIT_S", 0)
    monkeypatch.setattr(background_start, "PAUSE_S_MAX", 0.01)
    with Broker(make_topics=False) as broker, Tally(broker.url, fail_fast=False) as tally:
        tally.consumer("jobs", group="g")(repr)
        with broker.unreachable():
            tally.start(timeout_s=0.3)
            wait_for("a timeout", lambda: "keeps trying" in caplog.text)
            assert "The client cannot reach the broker." in tally.health().problems
        wait_for("the error", lambda: "There is no topic" in caplog.text)
        broker.create_topic("jobs")
        wait_for("readiness", lambda: tally.health().is_ready)


def test_without_an_outage_start_still_raises_for_a_mistake(monkeypatch):
    monkeypatch.setattr(background_start, "WAIT_S", DEADLINE_S)
    with Broker(make_topics=False) as broker, Tally(broker.url, fail_fast=False) as tally:
        tally.consumer("missing", group="g")(repr)
        with pytest.raises(UnknownTopic):
            tally.start()


def test_by_default_a_client_that_only_publishes_stays_ready(memory_broker):
    with Tally(memory_broker.url) as tally, memory_broker.unreachable():
        tally.start()
        with pytest.raises(Unavailable):
            tally.publish("t", "x", timeout_s=0.2)
        assert tally.health().is_ready


@pytest.mark.long
def test_an_idle_sender_notices_outages_and_their_end(cluster, monkeypatch):
    monkeypatch.setattr(health, "RETRY_S", 0.05)
    port = free_port()
    with Tally(f"tally://127.0.0.1:{port}", fail_fast=False) as tally:
        tally.start()
        for _outage in range(2):
            problems = wait_for("the outage", lambda: tally.health().problems)
            assert problems == ("The client cannot reach the broker.",)
            with TcpProxy(cluster.nodes[0].client_address, port=port):
                wait_for("readiness", lambda: tally.health().is_ready)


@pytest.mark.usefixtures("django_project")
def test_django_has_both_options():
    from django.test.utils import override_settings

    from tallymq.django import tally

    with override_settings(TALLYMQ={"URL": "memory://", "CIRCUIT_BREAKER": True, "FAIL_FAST": False}):
        assert tally().settings.circuit_breaker
        assert not tally().settings.fail_fast


@pytest.mark.parametrize("option", ["circuit_breaker", "fail_fast"])
def test_text_from_the_environment_is_no_flag(option):
    with pytest.raises(ConfigurationError, match=f"{option} is True or False"):
        Tally("memory://", **{option: "false"})
