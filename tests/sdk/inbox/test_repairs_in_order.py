"""No repair and no reapplied range puts an old message after a newer one of its key, unless the operator says so."""

import re

import pytest
import xxhash

from tallymq import Retry, Tally
from tallymq._base.records import outgoing
from tallymq.admin._reconcile import ledger
from tallymq.exceptions import OutOfRange
from tallymq.proto.broker_logic import reapplying, reconciliation, reset_checks
from tallymq.proto.headers import RELAYED_HEADER, content_hash
from tallymq.proto.messaging_pb2 import Record
from tests.support.sdk.banks import ask
from tests.support.sdk.inbox import on_both
from tests.support.sdk.keeping import shop_of

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(ledger, "PAGE", 2)
    monkeypatch.setattr(reapplying, "LIMIT_MAX", 2)
    monkeypatch.setattr(reconciliation, "OFFSETS_MAX", 2)


def send(receiver, *numbers):
    """The last digit of a number is its key."""
    return [receiver.send(each, key=f"k{each % 10}")[0] for each in numbers]


def applied(receiver):
    """Let the group finish, and return what it has applied since the last call, in order."""
    receiver.consume()
    numbers = [each for (each,) in ask(receiver.path, "SELECT n FROM effect ORDER BY rowid")]
    receiver.execute("DELETE FROM effect")
    return numbers


def of_key(numbers, key):
    return [each for each in numbers if each % 10 == key]


def reapply(receiver, offset, until_offset, **options):
    name = receiver.name
    return receiver.admin.reset_group(name, name, offset=offset, until_offset=until_offset, reapply=True, **options)


@on_both
def test_a_repair_leaves_out_what_a_later_message_has_overtaken(receiver):
    ids = send(receiver.create(order="key"), 1, 2, 3, 11)
    applied(receiver)
    receiver.lose(*ids[:3])
    send(receiver, 12)

    found = receiver.reconcile(repair=True)

    assert (found.lost, found.repaired, found.overtaken, found.is_consistent) == (3, 1, 2, False)
    assert applied(receiver) == [12, 3]
    assert receiver.reconcile(repair=True, include_overtaken=True).is_consistent
    assert applied(receiver) == [1, 2]


def test_lost_messages_of_one_key_do_not_overtake_each_other_across_pages_and_added_queues(receiver):
    ids = send(receiver.create(order="key"), 1, 2, 3, 11, 12, 13)
    applied(receiver)
    receiver.admin.update_topic(receiver.name, queues=4)
    ids += send(receiver, 21, 22, 23)
    applied(receiver)
    receiver.lose(*ids)

    assert receiver.reconcile(repair=True).repaired == 9

    again = applied(receiver)
    assert [of_key(again, key) for key in (1, 2, 3)] == [[1, 11, 21], [2, 12, 22], [3, 13, 23]]


def test_a_topic_without_key_order_repairs_all(receiver):
    first, _ = send(receiver.create(), 1, 11)
    applied(receiver)
    receiver.lose(first)
    assert receiver.reconcile(repair=True).repaired == 1


@on_both
def test_an_overtaken_range_is_refused_before_anything_changes(receiver):
    send(receiver.create(order="key"), 1, 2, 3, 13)
    applied(receiver)

    with pytest.raises(OutOfRange, match="overtaken"):
        reapply(receiver, 0, 3)

    assert receiver.admin.describe_group(receiver.name).lag == 0
    assert receiver.reconcile().is_consistent
    reapply(receiver, 0, 3, include_overtaken=True)
    assert applied(receiver) == [1, 2, 3]


@on_both
def test_a_range_delivers_nothing_outside_it_and_keeps_the_order_of_its_keys(receiver):
    ids = send(receiver.create(order="key"), 4, 1, 2, 11, 21, 12, 5)
    receiver.rejected = {4, 5}
    applied(receiver)
    receiver.rejected = set()
    receiver.admin.delete_dead_letters(receiver.name, receiver.name, message_id=ids[-1])

    done = reapply(receiver, 1, 6)

    again = applied(receiver)
    assert (done.replayed, len(again)) == (5, 5)
    assert [of_key(again, 1), of_key(again, 2)] == [[1, 11, 21], [2, 12]]
    assert receiver.reconcile().lost == 0
    receiver.admin.reset_group(receiver.name, receiver.name, offset=1)
    assert applied(receiver) == [5], "a later reset applies no message of the range twice"


def test_a_range_keeps_the_filter_and_leaves_dead_letters_and_unread_messages_alone(receiver):
    receiver.create()
    receiver.admin.create_group(receiver.name)
    receiver.admin.update_group(receiver.name, topic=receiver.name, tags="wanted")
    receiver.send(0, 1, tag="wanted")
    receiver.send(2, tag="other")
    receiver.rejected = {1}
    applied(receiver)
    receiver.rejected = set()
    receiver.send(3, tag="wanted")

    reapply(receiver, 0, 4)

    assert applied(receiver) == [3, 0]
    assert len(receiver.admin.list_dead_letters(receiver.name, receiver.name)) == 1


def test_an_unfinished_message_of_the_range_overtakes_the_finished_ones_of_its_key(receiver):
    send(receiver.create(order="key"), 1)
    applied(receiver)
    send(receiver, 11)
    with pytest.raises(OutOfRange, match="overtaken"):
        reapply(receiver, 0, 2)


@on_both
def test_one_queue_of_a_grown_topic_is_not_reapplied_behind_the_queues_that_took_its_keys(receiver):
    name = receiver.create(order="key").name
    send(receiver, 1, 2, 3, 4)
    receiver.admin.update_topic(name, queues=4)
    send(receiver, 11, 12, 13, 14)
    applied(receiver)

    with pytest.raises(OutOfRange, match="has taken keys from queue 0"):
        receiver.admin.reset_group(name, name, queue=0, to="earliest", reapply=True)

    receiver.admin.reset_group(name, name, queue=0, offset=4, reapply=True)
    assert applied(receiver) == [13], "the messages from after the growth have kept their queue"


def epochs(receiver, count):
    found = []
    for message in receiver.tally.receive(receiver.name, group=receiver.name, limit=count):
        found.append(bool(message.replay_epoch))
        message.ack()
    return found


def test_an_epoch_without_a_bound_ends_where_the_group_has_read(receiver):
    send(receiver.create(), 0, 1)
    applied(receiver)
    send(receiver, 2)
    # The group has read further than it now stands.
    receiver.reset()
    receiver.reset(reapply=True)
    assert epochs(receiver, 3) == [True, True, False]


def test_an_epoch_covers_the_waiting_copy_of_a_message_that_it_reapplies(receiver):
    send(receiver.create(), 0)
    receiver.rejected = {0}
    applied(receiver)
    receiver.rejected = set()
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name)
    receiver.reset(reapply=True)
    assert applied(receiver) == [0]


def test_a_group_that_was_created_again_reapplies_what_its_inbox_knows(receiver):
    send(receiver.create(), 0, 1)
    applied(receiver)
    receiver.admin.delete_group(receiver.name)
    receiver.admin.create_group(receiver.name)
    receiver.reset(reapply=True)
    assert applied(receiver) == [0, 1]


@on_both
def test_a_plain_reset_over_an_overtaken_dead_letter_is_refused(receiver):
    send(receiver.create(order="key"), 1, 2, 11)
    receiver.rejected = {1}
    applied(receiver)
    receiver.rejected = set()

    with pytest.raises(OutOfRange, match="after later messages of their keys"):
        receiver.reset()

    assert receiver.admin.describe_group(receiver.name).lag == 0
    receiver.reset(include_overtaken=True)
    assert applied(receiver) == [1]


def test_a_plain_reset_over_a_skipped_message_is_refused_also_if_its_key_has_moved(receiver):
    name = receiver.create(order="key").name
    receiver.admin.create_group(name)
    send(receiver, 1, 2, 3, 4)
    receiver.reset(to="latest")
    receiver.admin.update_topic(name, queues=4)
    send(receiver, 11, 12, 14)
    applied(receiver)
    with pytest.raises(OutOfRange, match="after later messages of their keys"):
        receiver.reset()


def test_a_plain_reset_over_a_letter_that_died_again_is_refused(receiver):
    send(receiver.create(order="key"), 1, 11)
    receiver.rejected = {1}
    applied(receiver)
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name, include_overtaken=True)
    applied(receiver)
    with pytest.raises(OutOfRange, match="after later messages of their keys"):
        receiver.reset()


def test_a_plain_reset_delivers_dead_letters_whose_later_messages_are_dead_or_unread(receiver):
    send(receiver.create(order="key"), 1, 11, 2)
    receiver.rejected = {1, 11}
    applied(receiver)
    receiver.rejected = set()
    send(receiver, 21)
    receiver.reset()
    assert applied(receiver) == [1, 11, 21]


def send_copy(receiver, number, **options):
    """Send as an outbox does, with an id that all copies of the number share."""
    record = outgoing(receiver.name, number, **options)
    identity = f"{number:016x}{content_hash(receiver.name, Record.FromString(record.record))}"
    receiver.tally.publish(receiver.name, number, headers={RELAYED_HEADER: identity}, **options)


@on_both
@pytest.mark.parametrize("until_offset", [None, 3])
def test_a_reapply_that_begins_between_two_copies_is_refused(receiver, until_offset):
    receiver.create(order="key")
    for number in (1, 11, 1):
        send_copy(receiver, number, key="k1")
    assert applied(receiver) == [1, 11]

    with pytest.raises(OutOfRange, match="second copies") as refusal:
        reapply(receiver, 1, until_offset, include_overtaken=bool(until_offset))

    receiver.reset(to=re.search(r"Begin at (\S+)", refusal.value.hint)[1], reapply=True)
    assert applied(receiver) == [1, 11]
    reapply(receiver, 2, None, include_second_copies=True)
    assert applied(receiver) == [1]


def test_a_first_copy_counts_in_any_queue(receiver):
    name = receiver.create().name
    send_copy(receiver, 1, key="k1")
    receiver.admin.update_topic(name, queues=4)
    send_copy(receiver, 1, key="k1")
    applied(receiver)
    queue = xxhash.xxh64_intdigest(b"k1") % 4
    assert queue != 0
    with pytest.raises(OutOfRange, match="second copies"):
        receiver.admin.reset_group(name, name, queue=queue, offset=0, reapply=True)


def test_a_second_copy_is_reapplied_if_the_first_is_a_dead_letter(receiver):
    receiver.create()
    send_copy(receiver, 1)
    receiver.rejected = {1}
    applied(receiver)
    receiver.rejected = set()
    send_copy(receiver, 1)
    applied(receiver)
    reapply(receiver, 1, None)
    assert applied(receiver) == [1]


def refuse_a_second_copy(receiver):
    """Let 1 die, another sender's 11 overtake it, and a copy of 1 reach the mended handler."""
    with shop_of(receiver.url, receiver.create(order="key").name) as shop:
        shop.send(1, key="k1")
        send(receiver, 11)
        receiver.rejected = {1}
        assert applied(receiver) == [11]
        receiver.rejected = set()
        shop.resend()
    assert applied(receiver) == []


@pytest.mark.long
def test_a_dead_letters_rows_do_not_make_an_unsent_key_uncertain(receiver):
    send(receiver.create(order="key"), 1)
    receiver.rejected = {1}
    applied(receiver)
    found = receiver.reconcile(sent_from=receiver.inbox, sent_query="SELECT 'k1' UNION SELECT 'k2'")
    assert (found.unsent, found.uncertain) == (1, 0)


def test_a_batch_leaves_out_the_copy_of_a_dead_letter(receiver):
    batches = []
    with shop_of(receiver.url, receiver.create(order="key").name) as shop:
        shop.send(1, key="k1")
        receiver.rejected = {1}
        applied(receiver)
        shop.send(2, key="k2")
        receiver.reset(to="latest")
        shop.resend()
    with Tally(receiver.url, inbox=receiver.inbox) as tally:
        record = tally.consumer(receiver.name, group=receiver.name, batch=10, retry=Retry(1))
        record(lambda messages, _db: batches.append([each.json() for each in messages]))
        tally.start()
        receiver.wait()
    assert batches == [[2]]


@on_both
def test_a_redrive_takes_the_copy_of_a_dead_letter_only_on_request(receiver):
    refuse_a_second_copy(receiver)
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name)
    assert applied(receiver) == []
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name, include_overtaken=True)
    assert applied(receiver) == [1]


def test_a_reapply_that_begins_between_two_dead_copies_is_refused(receiver):
    refuse_a_second_copy(receiver)
    with pytest.raises(OutOfRange, match="second copies") as refusal:
        reapply(receiver, 2, None)
    receiver.reset(to=re.search(r"Begin at (\S+)", refusal.value.hint)[1], reapply=True)
    assert applied(receiver) == [1, 11]


def test_a_check_that_would_remember_too_much_refuses(receiver, monkeypatch):
    monkeypatch.setattr(reset_checks, "REMEMBERED_MAX", 1)
    receiver.create()
    for number in range(3):
        send_copy(receiver, number)
    applied(receiver)
    with pytest.raises(OutOfRange, match="too large to check"):
        reapply(receiver, 1, None)


def test_a_group_that_has_handled_nothing_goes_back_without_a_check(receiver, monkeypatch):
    monkeypatch.setattr(reset_checks, "REMEMBERED_MAX", 1)
    name = receiver.create(order="key").name
    receiver.admin.create_group(name)
    send(receiver, 1, 2, 11)
    receiver.reset(to="latest")
    receiver.reset()
    assert of_key(applied(receiver), 1) == [1, 11]


def test_a_plain_reset_of_one_queue_looks_into_the_queues_that_took_its_keys(receiver):
    name = receiver.create(order="key").name
    send(receiver, 1)
    receiver.rejected = {1}
    applied(receiver)
    receiver.admin.update_topic(name, queues=4)
    send(receiver, 11)
    applied(receiver)
    with pytest.raises(OutOfRange, match="after later messages of their keys"):
        receiver.reset(queue=0)


def test_a_plain_reset_after_a_wider_filter_is_refused(receiver):
    name = receiver.create(order="key").name
    receiver.admin.create_group(name)
    receiver.admin.update_group(name, topic=name, tags="shipped")
    receiver.send(1, key="k", tag="paid")
    receiver.send(2, key="k", tag="shipped")
    applied(receiver)
    receiver.admin.update_group(name, topic=name, tags="*")
    with pytest.raises(OutOfRange, match="after later messages of their keys"):
        receiver.reset()


def test_a_second_copy_is_reapplied_if_the_first_was_skipped(receiver):
    receiver.admin.create_group(receiver.create().name)
    send_copy(receiver, 1)
    receiver.reset(to="latest")
    send_copy(receiver, 1)
    applied(receiver)
    reapply(receiver, 1, None)
    assert applied(receiver) == [1]
