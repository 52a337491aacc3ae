"""`tallymq topic purge` asks first, purges only what it has shown, and says when it stops halfway."""

import pytest

from tallymq.cli.exits import Exit
from tallymq.proto import admin_pb2 as admin
from tests.cli.canned import Refuse
from tests.support.cli.outcome import Terminal

COUNTS = (
    admin.PurgeTopicReply(messages=5, groups=[{"group": "billing", "messages": 2}], start=b"first"),
    admin.PurgeTopicReply(messages=4, start=b"second"),
)


@pytest.fixture(autouse=True)
def _topic(server):
    server.will("GetTopic", admin.GetTopicReply(topic={"name": "t", "queue_shards": [0, 0]}))


def purged(server):
    return [(each.queue, each.after) for each in server.asked["PurgeTopic"] if not each.dry_run]


def test_it_shows_the_losses_and_purges_nothing_without_consent(tallymq, server, monkeypatch):
    server.will("PurgeTopic", *COUNTS)
    monkeypatch.setattr("sys.stdin", Terminal("n\n"))
    refused = tallymq("topic", "purge", "t")
    assert (refused.code, purged(server)) == (Exit.FAILURE, [])
    assert "billing 6 Would purge 9 messages of t." in " ".join(refused.err.split())


def test_it_purges_what_it_has_counted(tallymq, server):
    parts = [admin.PurgeTopicReply(messages=count, next=rest) for count, rest in ((3, b"rest"), (2, b""), (4, b""))]
    server.will("PurgeTopic", *COUNTS, *parts)
    done = tallymq("topic", "purge", "t", "--yes", "-o", "json").data
    assert (done["messages"], done["groups"]) == (9, [{"group": "billing", "messages": 6}])
    assert purged(server) == [(0, b"first"), (0, b"rest"), (1, b"second")]


def test_its_progress_goes_to_stderr(tallymq, server, monkeypatch):
    monkeypatch.setattr("tallymq.cli.progress.FIRST_LINE_S", 0)
    server.will("PurgeTopic", *COUNTS, admin.PurgeTopicReply(messages=5), admin.PurgeTopicReply(messages=4))
    done = tallymq("topic", "purge", "t", "--yes", "-o", "json")
    assert done.data["messages"] == 9
    assert done.err.splitlines() == ["Counting the messages: 5 done.", "Purging the messages: 5 of 9 done."]


def test_a_failure_after_the_first_part_is_partly_done(tallymq, server):
    server.will("PurgeTopic", *COUNTS, admin.PurgeTopicReply(messages=5), Refuse("PERMISSION_DENIED"))
    failed = tallymq("topic", "purge", "t", "--yes")
    assert failed.code == Exit.PARTLY_DONE
    assert "after 5 of 9 messages" in failed.err


@pytest.mark.parametrize("flag", ["--before", "--since"])
def test_a_time_that_may_mean_months_is_refused(tallymq, server, flag):
    server.will("PurgeTopic", *COUNTS)
    assert "minutes or months" in tallymq("topic", "purge", "t", "--delayed", flag, "6M ago", "--yes").err
    assert not purged(server)
