"""A subscription applies its options, or reports why it cannot."""

import pytest

from tallymq import ConfigurationError, Retry, Tally
from tallymq.exceptions import Unavailable
from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.faulty_broker import FaultyBroker
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")


def fail(_message):
    raise LookupError


@pytest.mark.long
def test_each_topic_of_a_group_has_its_own_retry_policy(backend, backend_topic):
    other = f"{backend_topic}-other"
    backend.create_topic(other)
    with Tally(backend.url) as tally:
        tally.consumer(backend_topic, group=backend_topic, retry=Retry(3, "1ms"))(fail)
        tally.consumer(other, group=backend_topic, retry=Retry(1))(fail)
        tally.start()
        tally.publish(backend_topic, 1)
        tally.publish(other, 1)
        letters = [
            wait_for("a dead letter", lambda each=each: backend.dead_letters(each, backend_topic))
            for each in (backend_topic, other)
        ]
    assert [attempts for ((_, _, attempts, _),) in letters] == [3, 1]


@pytest.mark.long
def test_a_retry_policy_that_replaces_another_is_warned_about(cluster, caplog):
    cluster.create_topic("changing")
    for attempts in (3, 3, 5):
        assert not caplog.text
        with Tally(cluster.url) as tally:
            tally.consumer("changing", group="changing", retry=Retry(attempts))(fail)
            tally.start()
    assert "changed from Retry(3, " in caplog.text


def test_latest_delivers_everything_published_after_start_and_nothing_before(backend, backend_topic):
    for attempt in range(3):
        received = set()
        with Tally(backend.url) as tally:
            tally.publish(backend_topic, "old")
            tally.consumer(backend_topic, group=f"new-{attempt}", start_at="latest")(
                lambda each, to=received: to.add(each.text())
            )
            tally.start()
            for key in "abcd":
                tally.publish(backend_topic, key, key=key)
            wait_for("the new messages", lambda received=received: len(received) >= 4)
        assert received == set("abcd")


def test_a_second_handler_in_a_named_group_is_refused():
    tally = Tally()
    tally.consumer("t", group="g")(fail)
    with pytest.raises(ConfigurationError, match="group of its own"):
        tally.consumer("t", group="g")(lambda message: None)
    tally.consumer("t", group="other")(lambda message: None)
    tally.consumer("u", group="g")(lambda message: None)
    for _again in range(2):
        tally.consumer("t", broadcast=True)(lambda message: None)
    assert len(tally.consumers) == 5


def test_a_start_at_latest_fails_if_its_position_cannot_be_fixed():
    async def without_leader(method):
        if method == "JoinGroup":
            raise Unavailable("Shard 0 has no leader.")

    with FaultyBroker() as broker, Tally(broker.url) as tally:
        received = []
        tally.consumer("t", group="g", start_at="latest")(lambda message: received.append(message.json()))
        broker.on_call = without_leader
        with pytest.raises(Unavailable):
            tally.start(timeout_s=0.2)
        broker.on_call = None
        tally.start()
        tally.publish("t", 1)
        wait_for("the message", lambda: received == [1])


def test_key_order_is_refused_on_a_topic_without_it(backend, unique_name):
    backend.create_topic(unique_name)
    with Tally(backend.url) as tally:
        with pytest.raises(ConfigurationError, match="needs a key-ordered topic"):
            tally.receive(unique_name, group="loop", ordered="key")
        # A broadcast consumer is the only reader, and never retries.
        tally.consumer(unique_name, broadcast=True, ordered="key")(fail)
        tally.start()
        tally.consumer(unique_name, group="g", ordered="key")(fail)
        with pytest.raises(ConfigurationError, match="needs a key-ordered topic"):
            tally.start()


@pytest.mark.parametrize("start_at", ["earliest", "latest"])
@pytest.mark.long
def test_a_consumer_follows_a_topic_that_is_deleted_and_created_again(cluster, caplog, start_at):
    name, received = f"again-{start_at}", set()
    cluster.create_topic(name, queue_count=1)
    with Tally(cluster.url) as tally, cluster.nodes[0].channel() as channel:
        tally.consumer(name, group="g", start_at=start_at, lease_s=3_600)(lambda each: received.add(each.text()))
        tally.start()
        tally.publish(name, "first")
        wait_for("the first message", lambda: received)
        admin_pb2_grpc.AdminStub(channel).DeleteTopic(admin_pb2.DeleteTopicRequest(name=name), timeout=60)
        wait_for("the warning", lambda: "was deleted" in caplog.text)
        cluster.create_topic(name, queue_count=8)
        keys = {str(number) for number in range(32)}
        for key in keys:
            tally.publish(name, key, key=key)
        wait_for("the messages of the new topic", lambda: received == keys | {"first"})


def test_in_memory_the_refusal_of_key_order_says_to_create_the_topic():
    with Tally("memory://") as tally:
        tally.consumer("orders", group="g", ordered="key")(fail)
        with pytest.raises(ConfigurationError, match=r'declare_topic\(name, order="key"\)'):
            tally.start()
