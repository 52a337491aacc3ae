"""Which failures count as attempts, and how long the circuit stays open."""

from tallymq.service.features.webhooks import breaker as limits
from tallymq.service.features.webhooks.breaker import Breaker
from tallymq.service.features.webhooks.model import Outcome, Reply

OK, UNAVAILABLE = Reply(Outcome.OK), Reply(Outcome.UNAVAILABLE)


def test_a_late_success_from_before_the_outage_neither_closes_the_circuit_nor_blames_a_message():
    breaker = Breaker()
    breaker.record("a", UNAVAILABLE, 1, 2)
    breaker.record("b", OK, 1, 3)
    assert breaker.is_open
    assert not breaker.record("a", UNAVAILABLE, 4, 5)


def test_each_counted_failure_needs_an_answer_to_another_message():
    breaker, replies = Breaker(), [("a", UNAVAILABLE), ("b", OK), ("a", UNAVAILABLE), ("a", UNAVAILABLE)]
    counted = [breaker.record(*each, at, at + 0.5) for at, each in enumerate(replies)]
    assert counted == [False, True, True, False]


def test_only_failed_trials_lengthen_the_pause():
    breaker = Breaker()
    for name in "abc":
        breaker.record(name, UNAVAILABLE, 0, 1)
    assert breaker.resume_s == 1 + limits.PAUSE_S_MIN
    for at in range(2, 30):
        breaker.record("a", UNAVAILABLE, at, at)
    assert breaker.resume_s == 29 + limits.PAUSE_S_MAX


def test_retry_after_outlasts_other_replies():
    breaker = Breaker()
    breaker.record("a", Reply(Outcome.UNAVAILABLE, retry_after_ms=60_000), 0, 1)
    breaker.record("b", OK, 0, 2)
    breaker.record("c", UNAVAILABLE, 0, 2)
    assert breaker.resume_s == 61
