"""A handler moves to a new service, whose group starts where the old one stands. On a node and in memory."""

import queue
from contextlib import contextmanager

import pytest

from tallymq import Postpone, Reject, Tally
from tallymq.exceptions import FilterConflict, GroupInUse, IllegalFilter, OutOfRange, UnknownGroup
from tests.support.waiting import WAIT_S, wait_for


class Split:
    """The topic `orders`, which the group `old` has read, and which `new` is to take."""

    def __init__(self, url, tally, name):
        self.url = url
        self.tally = tally
        self.admin = tally.admin
        self.orders = name
        self.old = f"{name}-stock"
        self.new = f"{name}-reports"
        self.admin.create_topic(self.orders, queues=2)

    def send(self, *texts):
        for text in texts:
            self.tally.publish(self.orders, text, key=text)

    @contextmanager
    def reading(self, group, handler):
        with Tally(self.url, service=group) as tally:
            tally.consumer(self.orders, concurrency=1)(handler)
            tally.start()
            yield

    def read(self, group, count, **errors):
        """Return the next messages of a group. The handler raises the error that is given for a text."""
        seen = queue.Queue()

        def handle(message):
            seen.put(message.text())
            if message.text() in errors:
                raise errors[message.text()]

        with self.reading(group, handle):
            return sorted(seen.get(timeout=WAIT_S) for _ in range(count))

    def start(self, **options):
        return self.admin.start_group(self.new, self.orders, **{"like": self.old} | options)

    def lag(self, group):
        return self.admin.describe_group(group).lag

    @property
    def groups(self):
        return self.admin.list_groups()


@pytest.fixture
def split(url, unique_name):
    with Tally(url, service=unique_name) as tally:
        yield Split(url, tally, unique_name)


def test_the_new_group_gets_exactly_what_the_old_one_has_not_finished(split):
    split.send("postponed", "dead", *"abcdef")
    split.read(split.old, 8, postponed=Postpone(delay=3_600), dead=Reject("no"))
    split.send("unread")

    plan = split.start(dry_run=True)
    assert (plan.unread, plan.dead_letters) == (2, 1)
    assert split.new not in split.groups
    assert split.start() == plan
    assert split.new in split.groups
    split.admin.leave_topic(split.old, split.orders)

    assert split.read(split.new, 1) == ["unread"]
    assert split.lag(split.new) == 1
    split.admin.retry_messages(split.new, split.orders)
    split.admin.redrive_dead_letters(split.new, split.orders)
    assert split.read(split.new, 2) == ["dead", "postponed"]
    assert split.start().is_repeat
    assert split.lag(split.new) == 0


def test_it_is_refused_while_the_old_group_reads_the_topic(split):
    split.send("a")
    seen = queue.Queue()
    with split.reading(split.old, seen.put):
        seen.get(timeout=WAIT_S)
        wait_for("the acknowledgement", lambda: not split.lag(split.old))
        with pytest.raises(GroupInUse, match=f"{split.old} reads"):
            split.start()
    assert split.new not in split.groups


@pytest.fixture
def filtered(split):
    """The old group has an operator's filter, and two unread messages of which one matches."""
    split.admin.create_group(split.old, topic=split.orders)
    split.admin.update_group(split.old, topic=split.orders, tags="paid")
    split.admin.reset_group(split.old, split.orders, to="latest")
    for tag in ("cancelled", "paid"):
        split.tally.publish(split.orders, tag, key="order-1", tag=tag)
    return split


def test_an_operators_filter_is_not_dropped_in_silence(filtered):
    for dry_run in (True, False):
        with pytest.raises(FilterConflict, match="has tags paid"):
            filtered.start(dry_run=dry_run)
    with pytest.raises(IllegalFilter):
        filtered.start(where="n >")
    assert filtered.new not in filtered.groups


@pytest.mark.parametrize(("tags", "expected"), [("paid", ["paid"]), ("*", ["cancelled", "paid"])])
def test_the_new_group_states_its_filter_or_that_it_has_none(filtered, tags, expected):
    filtered.start(tags=tags)
    assert filtered.read(filtered.new, len(expected)) == expected


def test_a_group_with_a_filter_of_its_own_states_none(filtered):
    filtered.admin.create_group(filtered.new, topic=filtered.orders)
    filtered.admin.update_group(filtered.new, topic=filtered.orders, tags="cancelled")
    filtered.start()
    assert filtered.read(filtered.new, 1) == ["cancelled"]


def test_a_filter_in_the_old_consumers_code_need_not_be_stated(split):
    split.tally.publish(split.orders, "first", tag="paid")
    with Tally(split.url) as old:
        for message in old.receive(split.orders, group=split.old, tags="paid", limit=1):
            message.ack()
    assert split.admin.describe_group(split.old).group.filter_setters == {split.orders: "consumer"}
    assert split.start().unread == 0


def test_it_needs_a_position_to_copy_and_none_to_lose(split):
    with pytest.raises(UnknownGroup):
        split.start()
    with pytest.raises(OutOfRange, match="another group"):
        split.start(like=split.new)
    for group in (split.old, split.new):
        split.admin.create_group(group, topic=split.orders)
    with pytest.raises(UnknownGroup, match="has no position"):
        split.start()
    for group in (split.old, split.new):
        split.admin.reset_group(group, split.orders, to="latest")
    with pytest.raises(GroupInUse, match="has a position"):
        split.start()

    split.admin.leave_topic(split.new, split.orders)
    assert not split.start().is_repeat
