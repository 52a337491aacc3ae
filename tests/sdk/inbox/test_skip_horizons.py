"""The copy of a message that a group has passed over is not applied after later messages of its key."""

import secrets
import threading

import pytest

from tallymq import Retry, Tally
from tallymq.proto import headers
from tallymq.txn.consumption import skip_horizon
from tests.support.sdk.inbox import on_both
from tests.support.sdk.keeping import shop_of
from tests.support.waiting import WAIT_S, wait_for

pytestmark = pytest.mark.sample(1, rest="long")
PAID = 1
SHIPPED = 2
DELIVERED = 3


class Upstream:
    """A service whose handler passes each number on to the receiver's topic, with one key."""

    def __init__(self, receiver):
        self._receiver = receiver
        self._name = f"up-{secrets.token_hex(6)}"
        self.held_back = set()
        receiver.admin.create_topic(self._name, queues=1, order="key")
        receiver.admin.create_group(self._name, topic=self._name)

    def send(self, *numbers):
        for number in numbers:
            self._receiver.tally.publish(self._name, number, key="k")
        self._run()

    def reapply(self):
        self._receiver.admin.reset_group(self._name, self._name, to="earliest", reapply=True)
        self._run()

    def lose_commits_and_reset(self):
        self._receiver.execute("DELETE FROM tallymq_inbox WHERE consumer_group = ?", self._name)
        self._receiver.admin.reset_group(self._name, self._name, to="earliest", include_overtaken=True)
        self._run()

    def pass_over(self, number):
        self._receiver.tally.publish(self._name, number, key="k")
        self._receiver.admin.reset_group(self._name, self._name, to="latest")

    def _run(self):
        receiver = self._receiver
        with Tally(receiver.url, service=self._name, database=receiver.inbox, inbox=receiver.inbox) as tally:

            @tally.consumer(self._name, group=self._name)
            def pass_on(message, db):
                if message.json() not in self.held_back:
                    tally.publish(db, receiver.name, message.json(), key="k1", tag=f"t{message.json()}")

            tally.start()
            wait_for("the upstream group", lambda: not receiver.admin.describe_group(self._name).lag, WAIT_S)


@pytest.fixture
def upstream(receiver):
    return Upstream(receiver.create(order="key"))


def hold(receiver):
    receiver.admin.create_group(receiver.name, topic=receiver.name)


def reasons(receiver):
    letters = receiver.admin.list_dead_letters(receiver.name, receiver.name)
    return [each.reason.partition(":")[0] for each in letters]


def reset_to_the_end(receiver):
    hold(receiver)
    receiver.reset(to="latest")


def skip_and_grow(receiver):
    reset_to_the_end(receiver)
    receiver.admin.update_topic(receiver.name, queues=4)


def start_at_the_end(receiver):
    receiver.consume(start_at="latest")


def start_like_another(receiver):
    other = f"{receiver.name}-other"
    next(iter(receiver.tally.receive(receiver.name, group=other, limit=1))).ack()
    wait_for("the acknowledgement", lambda: not receiver.admin.describe_group(other).lag, WAIT_S)
    receiver.admin.start_group(receiver.name, receiver.name, like=other)


def purge(receiver):
    hold(receiver)
    receiver.admin.purge_topic(receiver.name)


def filter_for_a_while(receiver):
    hold(receiver)
    receiver.admin.update_group(receiver.name, topic=receiver.name, tags=f"t{SHIPPED}")
    receiver.consume()
    receiver.admin.update_group(receiver.name, topic=receiver.name, tags="*")


@on_both
@pytest.mark.parametrize(
    "pass_over", [reset_to_the_end, skip_and_grow, start_at_the_end, start_like_another, purge, filter_for_a_while]
)
def test_the_copy_of_a_message_that_was_passed_over_becomes_a_dead_letter(receiver, upstream, pass_over):
    upstream.send(PAID)
    pass_over(receiver)
    upstream.send(SHIPPED)
    receiver.consume()

    upstream.reapply()
    receiver.consume()

    assert receiver.effects() == [SHIPPED]
    assert reasons(receiver) == [headers.SKIPPED_BEFORE]


@on_both
def test_so_does_the_copy_from_a_handler_that_runs_again_after_a_plain_reset(receiver, upstream):
    upstream.send(PAID)
    purge(receiver)
    upstream.send(SHIPPED)

    upstream.lose_commits_and_reset()
    receiver.consume()

    assert receiver.effects() == [SHIPPED]
    assert reasons(receiver) == [headers.SKIPPED_BEFORE]


def test_a_handler_that_first_runs_after_a_reset_publishes_no_copy(receiver, upstream):
    upstream.pass_over(PAID)
    receiver.tally.publish(receiver.name, DELIVERED, key="other")
    reset_to_the_end(receiver)

    upstream.lose_commits_and_reset()
    receiver.consume()

    assert receiver.effects() == [PAID]


def test_a_redrive_takes_such_a_copy_only_on_request(receiver, upstream):
    upstream.send(PAID)
    reset_to_the_end(receiver)
    upstream.reapply()
    receiver.consume()

    assert receiver.admin.redrive_dead_letters(receiver.name, receiver.name) == 0
    receiver.admin.redrive_dead_letters(receiver.name, receiver.name, include_overtaken=True)
    receiver.consume()
    assert receiver.effects() == [PAID]


def test_a_batch_leaves_out_such_a_copy_and_takes_a_newer_one(receiver, upstream):
    handled = []
    upstream.send(PAID)
    reset_to_the_end(receiver)
    upstream.send(SHIPPED)
    upstream.held_back = {DELIVERED}
    upstream.send(DELIVERED)
    upstream.held_back = set()
    upstream.reapply()

    with Tally(receiver.url, inbox=receiver.inbox) as tally:
        record = tally.consumer(receiver.name, group=receiver.name, batch=10, retry=Retry(1))
        record(lambda messages, _db: handled.extend(each.json() for each in messages))
        tally.start()
        receiver.wait()

    assert handled == [SHIPPED, DELIVERED]


@on_both
def test_a_consumer_that_drops_its_filter_refuses_the_copies_that_already_wait(receiver, upstream):
    upstream.send(PAID, SHIPPED)
    receiver.consume(tags=f"t{SHIPPED}")
    upstream.reapply()

    receiver.consume()

    assert receiver.effects() == [SHIPPED]


def test_a_resend_by_hand_brings_back_what_was_purged(receiver):
    with shop_of(receiver.url, receiver.create(order="key").name) as shop:
        shop.send(PAID, key="k1")
        purge(receiver)
        shop.resend()
    receiver.consume()
    assert receiver.effects() == [PAID]


def test_a_repair_covers_the_dead_letters_whose_rows_were_lost_too(receiver, upstream):
    upstream.send(PAID, SHIPPED)
    receiver.rejected = {PAID}
    receiver.consume()
    receiver.rejected = set()
    receiver.execute("DELETE FROM effect")
    receiver.execute("DELETE FROM tallymq_inbox WHERE consumer_group = ?", receiver.name)
    receiver.reconcile(repair=True)
    receiver.consume()

    upstream.reapply()
    receiver.consume()

    assert receiver.effects() == [SHIPPED]


@pytest.mark.long
def test_a_timed_out_handler_that_locks_sqlite_makes_a_dead_letter_that_stops_its_copy(receiver, upstream):
    upstream.send(PAID)
    is_over = threading.Event()
    with Tally(receiver.url, inbox=receiver.inbox) as tally:
        hang = tally.consumer(receiver.name, group=receiver.name, retry=Retry(1), handler_timeout_s=0.1)
        hang(lambda _message, _db: is_over.wait())
        tally.start()
        try:
            receiver.wait()
        finally:
            is_over.set()
    upstream.send(SHIPPED)
    upstream.reapply()
    receiver.consume()

    assert receiver.effects() == [SHIPPED]


def test_the_state_machine_knows_the_ending_of_an_unrecorded_dead_letter():
    assert skip_horizon.UNRECORDED == headers.UNRECORDED
