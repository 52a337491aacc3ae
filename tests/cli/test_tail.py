"""`message tail -n` prints the newest messages however they are spread, and reads few others."""

import json

import pytest

from tallymq import Tally
from tallymq.cli.tail import Tail
from tests.support.sdk.consuming import take, wait_dead

pytestmark = pytest.mark.long


@pytest.mark.parametrize("keys", [1, 40])
def test_the_last_messages_are_found_without_reading_as_many_of_each_queue(cluster, bare_cli, monkeypatch, keys):
    name = f"tail-{keys}"

    def tail(*words):
        printed = bare_cli("--server", cluster.addresses, "message", "tail", name, "-o", "json", *words).out
        return [(each["visible_time"], each["queue"], each["offset"]) for each in map(json.loads, printed.splitlines())]

    with Tally(cluster.url) as tally:
        tally.admin.create_topic(name, queues=8)
        for number in range(90):
            tally.publish(name, b"1", key=f"old-{number}")
        # These leave offsets without a message to show.
        take(tally, name, name, 90, lambda _: "failed")
        wait_dead(tally, name, name, 90)
        tally.admin.redrive_dead_letters(name, name)
        for number in range(25):
            tally.publish(name, b"2", key=f"new-{number % keys}")
    stored = sorted(tail("--since", "1h"))
    assert len(stored) == 115

    read = []
    line = Tail._line
    monkeypatch.setattr(Tail, "_line", lambda self, item: read.append(item) or line(self, item))
    monkeypatch.setattr("tallymq.cli.tail.RECORDS_MAX", 2)
    assert tail("-n", "32") == stored[-32:]
    assert 32 <= len(read) < 80
    assert tail("-n", "200") == stored


@pytest.mark.parametrize("later", [0, 3])
def test_redriven_messages_beyond_the_nodes_look_back_do_not_shorten_the_list(cluster, bare_cli, monkeypatch, later):
    name = f"tail-beyond-{later}"
    with Tally(cluster.url) as tally:
        tally.admin.create_topic(name, queues=4)
        for _ in range(30):
            tally.publish(name, b"1", key="one")
        take(tally, name, name, 30, lambda _: "failed")
        wait_dead(tally, name, name, 30)
        tally.admin.redrive_dead_letters(name, name)
        for _ in range(later):
            tally.publish(name, b"2", key="one")
        end = max(each.next_offset for each in tally.admin.describe_topic(name).queues)
    # A node looks back over 16,384 offsets. Beyond them it counts the redriven ones too, as this does from the end.
    page = Tail._page

    def page_without_look_back(self, queue, count, offset=0, from_end=0):
        return page(self, queue, count, offset=max(end - from_end, 0) if from_end else offset)

    monkeypatch.setattr(Tail, "_page", page_without_look_back)
    monkeypatch.setattr("tallymq.cli.tail.RECORDS_MAX", 2)
    printed = bare_cli("--server", cluster.addresses, "message", "tail", name, "-o", "json", "-n", "20").out
    assert [json.loads(line)["offset"] for line in printed.splitlines()] == [*range(10 + later, 30), *range(60, end)]
