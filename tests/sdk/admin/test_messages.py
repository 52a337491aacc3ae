"""The methods for transactions and stored messages give the same results on a node and in memory."""

import pytest

from tallymq import AlreadyCommitted, Decision, Tally, exceptions
from tallymq.memory import Broker
from tests.support.waiting import wait_for


@pytest.fixture(params=["memory", "node"])
def tally(request, unique_name):
    with Broker() as broker:
        url = broker.url if request.param == "memory" else request.getfixturevalue("cluster").url
        with Tally(url, group=unique_name, check_after_s=3_600) as client:
            client.admin.create_topic(unique_name, queues=1)
            yield client


def test_an_operator_finds_and_decides_transactions(tally, unique_name):
    admin, halves = tally.admin, [tally.prepare(unique_name, body, key="k") for body in (b"a", b"b", b"c")]
    first = admin.list_transactions(in_doubt=True, producer_group=unique_name, limit=2)
    rest = admin.list_transactions(in_doubt=True, producer_group=unique_name, after=first.next)
    assert [each.transaction_id for each in first.transactions + rest.transactions] == [half.id for half in halves]
    assert (rest.next, admin.list_transactions(producer_group=unique_name, older="1h").transactions) == (None, ())
    assert admin.get_message(halves[0].id).body is None
    for half, commit in zip(halves, (True, False, False), strict=True):
        decided = admin.decide_transaction(half.id, commit=commit, operator="ann", reason="seen")
        assert (decided.state, decided.decided_by) == ("committed" if commit else "rolled_back", "operator ann: seen")
    with pytest.raises(AlreadyCommitted):
        admin.decide_transaction(halves[0].id, commit=False, operator="ann", reason="changed my mind")
    stored = admin.get_message(halves[0].id)
    assert (stored.body, stored.key, stored.topic) == (b"a", "k", unique_name)
    assert stored.transaction == admin.describe_transaction(halves[0].id).transaction


def test_a_transaction_is_checked_on_request(tally, unique_name):
    tally.check(unique_name)(lambda _half: Decision.COMMIT)
    tally.start()
    identity = tally.prepare(unique_name, b"a").id
    wait_for("a session", lambda: tally.admin.check_transaction(identity) == 1)
    wait_for("the check", lambda: tally.admin.describe_transaction(identity).transaction.state == "committed")


def test_messages_are_read_without_being_consumed(tally, unique_name):
    ids = [tally.publish(unique_name, body).id for body in (b"a", b"b", b"c")]
    assert [each.id for each in tally.admin.browse_messages(unique_name, 0)] == ids
    assert [each.body for each in tally.admin.browse_messages(unique_name, 0, offset=1, limit=1)] == [b"b"]
    assert [each.offset for each in tally.admin.browse_messages(unique_name, 0, last=2)] == [1, 2]
    assert tally.admin.get_message(ids[2]).transaction is None
    with pytest.raises(exceptions.UnknownQueue):
        tally.admin.browse_messages(unique_name, 1)


def test_dead_letters_are_located_and_trimmed_by_time(tally, unique_name):
    tally.publish(unique_name, b"a")
    for message in tally.receive(unique_name, group=unique_name):
        message.reject("no such account")
        break
    (letter,) = wait_for(
        "the dead letter", lambda: tally.admin.locate_dead_letters(unique_name, unique_name).dead_letters
    )
    assert (letter.offset, letter.reason) == (0, "no such account")
    trims = [
        tally.admin.trim_dead_letters(unique_name, unique_name, 0, until=until) for until in ("1h ago", letter.time)
    ]
    assert [(each.deleted, each.left) for each in trims] == [(0, 1), (1, 0)]


def test_a_dry_run_changes_no_topic_and_a_reset_names_its_operator(tally, unique_name):
    assert tally.admin.update_topic(unique_name, queues=2, dry_run=True).queue_count == 2
    assert tally.admin.describe_topic(unique_name).topic.queue_count == 1
    tally.admin.create_group(unique_name)
    assert tally.admin.reset_group(unique_name, unique_name, to="latest", operator="ann").by == "ann"
