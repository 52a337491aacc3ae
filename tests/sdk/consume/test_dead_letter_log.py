"""A consumer logs an error when a message becomes a dead letter, and only a few in a storm."""

import logging
import secrets

import pytest

from tallymq import Reject, Retry, RetryLater, Tally
from tallymq._consume.dead_letter_log import ERRORS_MAX, WINDOW_S, DeadLetterLog
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def errors(caplog):
    return [record for record in caplog.records if record.levelno >= logging.ERROR]


@pytest.mark.parametrize("broker", ["memory_broker", "cluster"])
@pytest.mark.parametrize(("error", "attempt"), [(KeyError("to"), 2), (RetryLater(0.001), 2), (Reject("closed"), 1)])
def test_the_final_exception_is_an_error_under_the_operators_policy(request, caplog, broker, error, attempt):
    name = f"t-{secrets.token_hex(6)}"
    with Tally(request.getfixturevalue(broker).url) as tally:
        tally.admin.create_topic(name)
        tally.admin.create_group(name, retry=Retry(2, "1ms"))

        @tally.consumer(name, group=name)
        def fail(_message):
            raise error

        sent = tally.publish(name, "private")
        tally.start()
        wait_for("the dead letter", lambda: len(tally.admin.list_dead_letters(name, name)) == 1)
    (logged,) = errors(caplog)
    expected = f"Message {sent.id} of {name} becomes a dead letter of group {name} after attempt {attempt}"
    assert logged.getMessage() == expected
    assert logged.exc_info[1] is error
    assert "private" not in caplog.text


def test_a_loop_logs_its_reason_and_no_error_for_a_release_or_a_success(memory_broker, caplog):
    with Tally(memory_broker.url) as tally:
        tally.publish("jobs", "x")
        tally.publish("jobs", "y")
        with tally.receive("jobs", group="g", retry=Retry(1, "1s")) as messages:
            next(messages).release()
            next(messages).ack()
            next(messages).nack(reason="out of paper")
    (logged,) = errors(caplog)
    assert logged.getMessage().endswith("after attempt 1: out of paper")


def test_a_storm_logs_a_few_errors_in_each_window(memory_broker, caplog):
    with Tally(memory_broker.url) as tally:
        tally.publish("jobs", "x")
    (message,) = memory_broker.messages("jobs")
    log = DeadLetterLog("g")
    for second in range(2 * int(WINDOW_S)):
        log.note(message, KeyError(), now_s=second)
    announces_limit = ["further dead letters" in record.getMessage() for record in errors(caplog)]
    assert announces_limit == 2 * ([False] * (ERRORS_MAX - 1) + [True])
