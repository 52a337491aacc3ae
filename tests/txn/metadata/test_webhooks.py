"""Webhooks in the state machine."""

from tallymq.txn.metadata import webhook
from tallymq.txn.model.commands import CreateWebhook, DeleteWebhook, DisableWebhook, UpdateWebhook
from tallymq.txn.model.draft import reading
from tallymq.txn.model.outcomes import Done, Rejection
from tallymq.txn.model.webhook import NO_SECRET, Webhook, WebhookSecret
from tests.support.txn.commands import EPOCH, begin_epoch
from tests.support.view import Shard


def create(name="g", topic="t", concurrency=1, digest=b"1"):
    return CreateWebhook(Webhook(name, topic, "url", "ann", concurrency, 100, 0, WebhookSecret(digest)))


def test_a_group_has_one_webhook_of_each_kind():
    shard = Shard()
    assert shard.apply(create(), create(), create(topic="")) == (Done(),) * 3
    assert shard.apply(create(topic="other"), create(digest=b"2")) == (Rejection.WEBHOOK_EXISTS,) * 2
    assert shard.apply(DeleteWebhook("g"), DeleteWebhook("g")) == (Done(), Rejection.UNKNOWN_WEBHOOK)
    assert [each.checks for each in webhook.listed(reading(shard.view))] == [True]


def test_a_repeated_rotation_keeps_the_previous_secret_and_the_owner():
    shard, rotate = Shard(), UpdateWebhook("g", "", "bob", 0, 0, WebhookSecret(b"2"), 1_000)
    shard.apply(create(), rotate, rotate)
    found = webhook.find(reading(shard.view), "g")
    assert (found.secret.digest, found.previous_secret.digest, found.owner) == (b"2", b"1", "ann")


def test_an_answer_to_an_earlier_revision_does_not_disable_a_webhook():
    shard = Shard()
    shard.apply(create())
    disable = DisableWebhook("g", webhook.find(reading(shard.view), "g").revision)
    shard.apply(disable)
    assert webhook.find(reading(shard.view), "g").disabled_ms
    shard.apply(UpdateWebhook("g", "other", "ann", 0, 0, NO_SECRET, 0), disable)
    assert not webhook.find(reading(shard.view), "g").disabled_ms


def test_a_tenant_cannot_use_up_the_clusters_limits(monkeypatch):
    monkeypatch.setattr(webhook, "WEBHOOKS_MAX", 2)
    shard, full = Shard(), Rejection.TOO_MANY_WEBHOOKS
    assert shard.apply(create("a/1", concurrency=1_024), create("a/2")) == (Done(), full)
    assert shard.apply(UpdateWebhook("a/1", "", "", 1_025, 0, NO_SECRET, 0)) == (full,)
    assert shard.apply(create("b/1"), create("c")) == (Done(), full)


def test_each_restore_holds_the_webhooks_that_410_has_not_disabled_and_a_recovery_holds_none():
    shard = Shard()
    shard.apply(create("gone"), create("live"))
    shard.apply(DisableWebhook("gone", shard.index))
    before = webhook.listed(reading(shard.view))
    begin_epoch(shard)
    assert webhook.listed(reading(shard.view)) == before
    for epoch in (EPOCH + 1, EPOCH + 2):
        assert "tallymq webhook resume" in begin_epoch(shard, survivor=None, epoch=epoch).lines()[0]
        gone, live = webhook.listed(reading(shard.view))
        assert (gone, live.disabled_ms, live.revision) == (before[0], epoch, shard.index)
