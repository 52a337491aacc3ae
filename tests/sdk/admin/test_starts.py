"""A handler moves to a new service, whose group starts where the old one stands. On a node and in memory."""

import queue
from contextlib import contextmanager

import pytest

from tallymq import Postpone, Reject, Tally
from tallymq.exceptions import GroupInUse, OutOfRange, UnknownGroup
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
