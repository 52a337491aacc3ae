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
