"""Webhooks, as stored in the metadata shard."""

from tallymq.txn.model.types import Struct


class WebhookSecret(Struct, frozen=True):
    """A signing secret. `digest` identifies it, because a sealed `value` differs each time it is encrypted."""

    digest: bytes = b""
    value: bytes = b""
    is_sealed: bool = False


NO_SECRET = WebhookSecret()


class Webhook(Struct, frozen=True):
    """Pushes a topic to `url` as the consumer group `name`; without a topic, the checks of that producer group."""

    name: str
    topic: str
    url: str
    owner: str
    """The principal that set the URL. The webhook has its grants and quotas."""
    concurrency: int
    timeout_ms: int
    start_at_ms: int
    secret: WebhookSecret
    previous_secret: WebhookSecret = NO_SECRET
    previous_until_ms: int = 0
    revision: int = 0
    """The index of the entry that last changed it."""
    is_orphaned: bool = False
    """Whether its owner was deleted. It then sends nothing until someone sets its URL."""
    disabled_ms: int = 0
    """When its endpoint answered 410 Gone, or the epoch of the restore that holds it; 0 while it is enabled."""

    @property
    def checks(self) -> bool:
        """Whether it receives transaction checks instead of messages."""
        return not self.topic

    @property
    def id(self) -> str:
        """See `webhook_id`."""
        return webhook_id(self.name, self.checks)


class WebhookSummary(Struct, frozen=True):
    """The index of the entry that last created, changed or deleted any webhook."""

    revision: int = 0


def webhook_id(name: str, checks: bool) -> str:
    """Return what identifies a webhook. A consumer group and a producer group may have the same name."""
    return f"{name} checks" if checks else name
