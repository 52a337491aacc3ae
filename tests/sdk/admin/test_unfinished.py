"""A failing key is found without knowing it, and is freed, on a node and in memory."""

import queue

import pytest

from tallymq import Postpone, RetryLater, Tally
from tallymq.exceptions import UnknownGroup, UnknownTopic
from tests.support.waiting import wait_for

HOUR_S = 3_600


@pytest.fixture
def tally(url, unique_name):
    with Tally(url, service=unique_name) as client:
        client.admin.create_topic(unique_name, order="key", queues=2)
        yield client


def states(tally, name):
    return [each.state for each in tally.admin.list_unfinished_messages(name)]


def test_a_failing_and_a_postponed_key_are_listed_and_retried_in_order(tally, unique_name):
    handled = queue.Queue()
    obstacles = {b"1": RetryLater(HOUR_S), b"4": Postpone(HOUR_S)}

    @tally.consumer(unique_name)
    def handle(message):
        if obstacle := obstacles.pop(message.body, None):
            raise obstacle
        handled.put((message.body, message.attempt))

    for body, key in (("1", "ann"), ("2", "ann"), ("3", "ann"), ("4", "bob")):
        tally.publish(unique_name, body, key=key)
    tally.admin.create_group(unique_name)
    tally.start()
    wait_for("both waits", lambda: sorted(states(tally, unique_name)) == ["postponed", "retrying"])

    first_page = tally.admin.list_unfinished_messages(unique_name, unique_name, limit=1)
    second_page = tally.admin.list_unfinished_messages(unique_name, after=first_page.next)
    by_key = {each.key: each for each in (*first_page, *second_page)}
    assert by_key["ann"].behind == 2
    assert by_key["ann"].attempts == 1

    assert tally.admin.retry_messages(unique_name, message_id=by_key["bob"].message_id) == 1
    assert handled.get(timeout=30) == (b"4", 1)
    assert tally.admin.retry_messages(unique_name, unique_name) == 1
    assert [handled.get(timeout=30) for _ in range(3)] == [(b"1", 2), (b"2", 1), (b"3", 1)]


def test_a_misspelt_name_is_an_error(tally, unique_name):
    tally.admin.create_group(unique_name)
    for call in (tally.admin.list_unfinished_messages, tally.admin.retry_messages):
        with pytest.raises(UnknownGroup):
            call("nobody")
        with pytest.raises(UnknownTopic):
            call(unique_name, "nowhere")


def test_a_trace_shows_the_failing_message_beyond_its_limit(tally, unique_name):
    @tally.consumer(unique_name)
    def handle(message):
        if message.body == b"5":
            raise RetryLater(HOUR_S)

    tally.admin.create_group(unique_name)
    # All messages wait for this group, which must not hide the one that fails in the other.
    tally.admin.create_group(f"{unique_name}-idle", topic=unique_name)
    ids = [tally.publish(unique_name, str(number), key="ann").id for number in range(12)]
    tally.start()
    wait_for("the failure", lambda: states(tally, unique_name) == ["retrying"])

    of_all = tally.admin.trace_message("ann", topic=unique_name, limit=2)
    of_one = tally.admin.trace_message("ann", topic=unique_name, group=unique_name, limit=2)

    assert [each.message_id for each in of_all.messages] == [ids[0], ids[1], ids[5], ids[10], ids[11]]
    assert [each.message_id for each in of_one.messages] == [ids[5], ids[6], ids[7], ids[10], ids[11]]
    assert any("tallymq group retry" in each.command for each in of_all.advice)


def test_a_trace_gives_up_on_a_key_with_too_many_messages_and_says_so(monkeypatch):
    monkeypatch.setattr("tallymq._shared.message_search.search.PASSED_MAX", 2)
    monkeypatch.setattr("tallymq.proto.broker_logic.trace.ROWS_MAX", 2)
    with Tally("memory://") as tally:
        tally.admin.create_topic("hot", queues=1)
        for _ in range(9):
            tally.publish("hot", "x", key="ann")
        tally.admin.create_group("idle", topic="hot")
        for _ in tally.receive("hot", group="busy", limit=9, idle_timeout_s=30):
            pass

        assert "Too many messages match" in " ".join(tally.admin.trace_message("ann", topic="hot", limit=1).unchecked)
