"""A running service gives up one topic and comes back to it, on a node and in memory."""

import queue
import sqlite3
from contextlib import closing, contextmanager

import pytest

from tallymq import Reject, Retry, Tally, TallyError
from tallymq.exceptions import ConfigurationError, UnknownGroup
from tests.support.sdk.banks import ask
from tests.support.waiting import wait_for


class Shop:
    """A service with an inbox, whose handler records each message of `clicks` and rejects those in `rejected`."""

    def __init__(self, url, tally, name, path):
        self.url = url
        self.tally = tally
        self.admin = tally.admin
        self.group = name
        self.clicks = f"{name}-clicks"
        self.path = path
        self.rejected = set()
        self.admin.create_topic(self.clicks, order="key", queues=2)
        with closing(sqlite3.connect(path)) as connection:
            connection.execute("CREATE TABLE effect (n INTEGER)")

    def send(self, *numbers, **options):
        for number in numbers:
            self.tally.publish(self.clicks, number, key=f"k{number % 2}", **options)

    @contextmanager
    def reading(self, **options):
        with Tally(self.url, service=self.group, inbox=f"sqlite:///{self.path}") as tally:

            @tally.consumer(self.clicks, ordered="key", concurrency=1, **options)
            def record(message, db):
                if message.json() in self.rejected:
                    raise Reject("no")
                db.execute("INSERT INTO effect VALUES (?)", [message.json()])

            tally.migrate()
            tally.start()
            yield

    def read_all(self, **options):
        self.admin.create_group(self.group)
        with self.reading(**options):
            wait_for("the group to finish", lambda: self.status.queues and not self.status.lag, pause_s=0.01)

    def leave(self, **options):
        return self.admin.leave_topic(self.group, self.clicks, **options)

    @property
    def status(self):
        return self.admin.describe_group(self.group)

    @property
    def effects(self):
        return sorted(number for (number,) in ask(self.path, "SELECT n FROM effect"))


@pytest.fixture
def shop(url, unique_name, tmp_path):
    with Tally(url, service=unique_name) as tally:
        yield Shop(url, tally, unique_name, tmp_path / "shop.db")


def test_the_group_gives_up_one_topic_while_it_reads_another(shop):
    shop.rejected = {1}
    shop.send(1, 2)
    shop.read_all(retry=Retry(1))
    shop.send(3, 4, 5)
    orders = f"{shop.group}-orders"
    shop.admin.create_topic(orders)
    handled = queue.Queue()
    shop.tally.consumer(orders)(handled.put)
    shop.tally.start()
    shop.admin.update_group(shop.group, topic=shop.clicks, paused=True)

    plan = shop.leave(dry_run=True)
    assert (plan.unread, plan.dead_letters) == (3, 1)
    assert shop.status.topics == (shop.clicks, orders)
    assert shop.leave() == plan

    assert shop.status.topics == (orders,)
    assert not shop.admin.list_dead_letters(shop.group, shop.clicks)
    assert not shop.leave().was_member
    shop.tally.publish(orders, "still read")
    assert handled.get(timeout=30).body == b"still read"


def test_it_is_refused_while_a_consumer_reads_the_topic(shop):
    shop.admin.create_group(shop.group)
    with shop.reading():
        wait_for("the subscription", lambda: shop.status.consumers)
        with pytest.raises(TallyError, match="so it has not left") as caught:
            shop.leave(dry_run=True)
    assert caught.value.name == "GROUP_IN_USE"


def test_a_returning_group_applies_what_it_missed_and_nothing_twice(shop):
    """With a stale fencing token, the inbox would refuse 5 and 6. Without their epoch, it would apply 1 and 2 again."""
    shop.send(1, 2)
    shop.admin.create_group(shop.group)
    shop.admin.reset_group(shop.group, shop.clicks, to="earliest", reapply=True)
    shop.rejected = {3, 4}
    shop.send(3, 4)
    shop.read_all(retry=Retry(1))
    shop.rejected = set()
    shop.admin.redrive_dead_letters(shop.group, shop.clicks)
    shop.read_all()
    shop.leave()
    shop.send(5, 6)

    shop.read_all()

    assert shop.effects == [1, 2, 3, 4, 5, 6]


def test_a_returning_consumer_chooses_its_start_and_has_no_old_filter(shop):
    shop.send(1, tag="wanted")
    shop.send(2, tag="other")
    shop.read_all(tags="wanted")
    shop.leave()
    shop.send(3)

    with shop.reading(start_at="latest"):
        shop.send(4, tag="other")
        wait_for("the new message", lambda: 4 in shop.effects)

    assert shop.effects == [1, 4]


def test_bad_arguments_change_nothing(shop):
    shop.admin.create_group(shop.group, topic=shop.clicks)
    with pytest.raises(UnknownGroup):
        shop.admin.leave_topic("nobody", shop.clicks)
    with pytest.raises(ConfigurationError):
        shop.leave(dry_run=None)
    assert not shop.admin.leave_topic(shop.group, "misspelt").was_member
    assert shop.status.topics == (shop.clicks,)
