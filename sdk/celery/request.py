"""The worker's side of an `InboxTask`. Only a worker imports it."""

from typing import Any

from celery import signals
from celery.exceptions import Reject
from celery.worker.request import Request

from tallymq._inbox.causes import HELD_REASON
from tallymq._inbox.horizon import REASON
from tallymq.celery.payloads import BLOCKED_REASON
from tallymq.celery.revoked import note_revoked

signals.task_revoked.connect(note_revoked)


class InboxRequest(Request):  # type: ignore[misc]
    """Gives a held, pruned or blocked task its own outcome, which kombu's `reject` cannot carry."""

    def on_failure(self, exc_info: Any, *arguments: object, **named: object) -> object:  # noqa: ANN401 - billiard's
        """Handle the exception of a task."""
        # billiard may wrap the exception.
        error = getattr(exc_info.exception, "exc", exc_info.exception)
        if isinstance(error, Reject) and error.reason in (REASON, HELD_REASON):
            # A redrive takes such a dead letter only by name, since it may have been applied.
            self.message.channel.settle(self.message.delivery_tag, "pruned" if error.reason == REASON else "held")
        elif isinstance(error, Reject) and error.reason == BLOCKED_REASON:
            self.message.channel.settle(self.message.delivery_tag, "blocked")
        return super().on_failure(exc_info, *arguments, **named)
