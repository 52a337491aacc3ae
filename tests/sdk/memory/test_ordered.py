"""Key-ordered topics, on a real node and in memory: a message's position is fixed when it is prepared."""

import secrets
import threading
from collections.abc import Iterator

import pytest

from tallymq import Message, Reject, Retry, Tally
from tallymq._consume.spec import Ordered
from tallymq.exceptions import Refused
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.sdk.brokers import Memory, Place, RealNode
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


@pytest.fixture(params=["memory", "node"])
def place(request: pytest.FixtureRequest) -> Iterator[Place]:
    if request.param == "node":
        cluster: Cluster = request.getfixturevalue("cluster")
        yield RealNode(cluster)
        return
    with Broker(make_topics=False, check_after_s=60.0) as broker:
        yield Memory(broker)


@pytest.fixture
def rows(place: Place) -> str:
    name = f"rows-{secrets.token_hex(6)}"
    place.create_topic(name, order="key")
    return name


def texts(got: list[Message], key: str) -> list[str]:
    return [message.text() for message in list(got) if message.key == key]


def test_a_message_decided_first_waits_for_one_prepared_earlier(place: Place, rows: str) -> None:
    got: list[Message] = []
    with Tally(place.url, group="bank", check_after_s=60) as tally, Tally(place.url) as reader:
        reader.consumer(rows, group="reader", concurrency=4)(got.append)
        reader.start()
        first = tally.prepare(rows, "first", key="lilei")
        second = tally.prepare(rows, "second", key="lilei")
        second.commit()
        tally.publish(rows, "third", key="lilei")
        other = tally.prepare(rows, "other", key="hanmeimei")
        other.commit()
        wait_for("the other key", lambda: texts(got, "hanmeimei") == ["other"])
        assert texts(got, "lilei") == []
        first.commit()
        wait_for("all of the key", lambda: len(texts(got, "lilei")) == 3)
    in_order = sorted((message for message in got if message.key == "lilei"), key=lambda message: message.offset)
    assert [message.text() for message in in_order] == ["first", "second", "third"]


def test_a_rolled_back_half_message_releases_later_ones(place: Place, rows: str) -> None:
    got: list[Message] = []
    with Tally(place.url, group="bank", check_after_s=60) as tally, Tally(place.url) as reader:
        reader.consumer(rows, group="reader", concurrency=1)(got.append)
        reader.start()
        first = tally.prepare(rows, "never", key="lilei")
        tally.publish(rows, "then", key="lilei")
        first.rollback()
        wait_for("what came after it", lambda: texts(got, "lilei") == ["then"])


def test_a_message_without_a_key_is_refused_and_harms_no_other(place: Place, rows: str) -> None:
    with Tally(place.url, group="bank") as tally:
        with pytest.raises(Refused) as refused:
            tally.publish(rows, "nobody's")
        assert (refused.value.name, refused.value.definite) == ("KEY_MISSING", True)
        assert tally.publish(rows, "somebody's", key="lilei").offset == 0


@pytest.mark.parametrize("ordered", [None, "key"])
def test_a_redelivered_message_blocks_only_its_key(place: Place, rows: str, ordered: Ordered) -> None:
    done: list[Message] = []
    failures = {"first": 2}
    with Tally(place.url, group="bank") as tally, Tally(place.url) as reader:

        @reader.consumer(rows, group="reader", concurrency=4, ordered=ordered, retry=Retry(5, "10ms..20ms"))
        def handle(message: Message) -> None:
            if failures.get(message.text(), 0):
                failures[message.text()] -= 1
                raise RuntimeError("not yet")
            done.append(message)

        for text in ("first", "second", "third"):
            tally.publish(rows, text, key="lilei")
        tally.publish(rows, "other", key="hanmeimei")
        reader.start()
        wait_for("all messages", lambda: len(done) == 4)
    assert texts(done, "lilei") == ["first", "second", "third"]
    assert [message.attempt for message in done if message.text() == "first"] == [3]


@pytest.mark.parametrize("ordered", [None, "key"])
def test_a_dead_letter_lets_its_key_go_on(place: Place, rows: str, ordered: Ordered) -> None:
    done: list[Message] = []
    with Tally(place.url, group="bank") as tally, Tally(place.url) as reader:

        @reader.consumer(rows, group="reader", concurrency=4, ordered=ordered)
        def handle(message: Message) -> None:
            if message.text() == "broken":
                raise Reject("of no use")
            done.append(message)

        tally.publish(rows, "broken", key="lilei")
        tally.publish(rows, "next", key="lilei")
        reader.start()
        wait_for("the next message", lambda: texts(done, "lilei") == ["next"])
        wait_for(
            "the dead letter", lambda: [letter[3] for letter in place.dead_letters(rows, "reader")] == ["of no use"]
        )


@pytest.mark.parametrize("ordered", [None, "key"])
@pytest.mark.sample(2, rest="long")
def test_a_key_is_handled_by_one_worker_at_a_time(place: Place, rows: str, ordered: Ordered) -> None:
    """With several processes of several workers each, no message starts before its key's previous one has ended."""
    lock, running, overlaps = threading.Lock(), set[str](), list[str]()
    order: dict[str, list[int]] = {}
    keys, each = ("a", "b", "c"), 20
    with Tally(place.url, group="bank") as tally, Tally(place.url) as one, Tally(place.url) as other:

        def handle(message: Message) -> None:
            key = str(message.key)
            with lock:
                if key in running:
                    overlaps.append(key)
                running.add(key)
            order.setdefault(key, []).append(int(message.text()))
            with lock:
                running.discard(key)

        for reader in (one, other):
            reader.consumer(rows, group="reader", concurrency=4, ordered=ordered)(handle)
            reader.start()
        for number in range(each):
            for key in keys:
                tally.publish(rows, str(number), key=key)
        wait_for("all messages", lambda: sum(map(len, list(order.values()))) == len(keys) * each)
    assert overlaps == []
    assert order == {key: list(range(each)) for key in keys}
