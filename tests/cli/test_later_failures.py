"""A command that fails after its first change does not say that it certainly did not happen."""

import pytest

from tallymq.proto import admin_pb2 as admin
from tests.cli import replies
from tests.cli.canned import Refuse

REFUSED = Refuse("OVERLOADED")
HELD = admin.Webhook(name="hook", state="held")
REPLIES = {
    "cluster erase --yes": {"EraseDeleted": [admin.EraseDeletedReply(erasure_id="e"), REFUSED]},
    "cluster erase --resume e": {"EraseDeleted": [REFUSED]},
    "shard sync-time 0 1 --yes": {"SyncShardTime": [admin.SyncShardTimeReply(), REFUSED]},
    "webhook create orders http://127.0.0.1/hook --pause": {
        "CreateWebhook": [admin.WebhookReply(), REFUSED],
        "UpdateGroup": [admin.UpdateGroupReply()],
    },
    "webhook update hook --concurrency 2 --pause": {
        "UpdateWebhook": [admin.WebhookReply()],
        "UpdateGroup": [REFUSED],
    },
    "group dead-letters bank orders --delete --yes": {
        "GetGroup": [admin.GetGroupReply(group={"queues": [{"topic": "orders"}]})],
        "DeleteDeadLetters": [
            admin.DeleteDeadLettersReply(left=2, time_ms=replies.TIME_MS),
            admin.DeleteDeadLettersReply(deleted=1, left=1, more=True),
            REFUSED,
        ],
    },
    "webhook resume": {
        "ListWebhooks": [admin.ListWebhooksReply(webhooks=[HELD, HELD])],
        "UpdateWebhook": [admin.WebhookReply(), REFUSED],
    },
}


@pytest.mark.parametrize("command", REPLIES)
def test_a_failure_after_a_change_is_not_definite(tallymq, server, monkeypatch, command):
    monkeypatch.setattr("tallymq.cli.cluster.ERASURE_POLL_S", 0)
    for call, answers in REPLIES[command].items():
        server.will(call, *answers)
    error = tallymq(*command.split(), "-o", "json").error
    assert (error["name"], error["definite"]) == ("OVERLOADED", False), error


def test_a_refusal_of_the_first_change_is_definite(tallymq, server):
    server.will("EraseDeleted", REFUSED)
    assert "It certainly did not happen." in tallymq("cluster", "erase", "--yes").err


def test_a_failed_poll_does_not_invite_adding_the_shards_again(tallymq, server, monkeypatch):
    monkeypatch.setattr("tallymq.cli.scaling.POLL_S", 0)
    moving = admin.ResizeClusterReply(shard_count=4, steps=[{"node": "n1", "shards": [3]}])
    server.will("ResizeCluster", moving, moving, moving, REFUSED)
    assert "do not repeat it" in tallymq("shard", "add", "1", "--yes").err
