"""Celery on TallyMQ: a kombu transport for `broker_url = "tally://host:port"`. See docs/guides/celery.md.

Modules:
    transport, channel: What kombu calls.
    endpoint, options, notices: The settings, and the warnings of those that have no effect.
    routing, payloads, origin: Exchanges and bindings; the format of a message; who sends it.
    broker, topics, background: What a process's connections share, and publishing.
    subscriptions, window: Consuming a queue of tasks, within Celery's prefetch count.
    mailboxes: Receiving broadcasts: commands, replies, events and results.
    django, sqlalchemy, inbox: Sending with a database's commit, and applying a task once.
    request, revoked: The worker's side of an `InboxTask`, and the inbox row of one that never runs.

Example:
    app = Celery("shop", broker="tally://localhost:7070", broker_transport_options={"transactional": "django"})

    @app.task(base=InboxTask)
    def credit(to, amount): ...
"""

import tallymq._base.kombu  # noqa: F401 - for a frozen program, which has no entry points
from tallymq.celery.inbox import InboxTask

__all__ = ["InboxTask"]
