"""The only imports of internal modules in this folder. Update them when those modules move."""

from tallymq.cli.exits import Exit
from tallymq.cli.program import root as CLI_ROOT  # noqa: N812 - a constant here
from tallymq.django.client import KNOWN as DJANGO_SETTINGS
from tallymq.raftlog.offline.merging import open_source
from tallymq.service.config.loading import SETTINGS
from tallymq.service.core.forwarding.rpc import Rpc
from tallymq.txn.model import keys
from tallymq.txn.model.commands import CountUsage
from tallymq.txn.model.types import Put
from tallymq.txn.queries.quotas import is_counted

# Given by name, because the servers that import this file need neither framework.
TASK_OPTIONS = {"celery": "tallymq.celery.options:Options", "django tasks": "tallymq.django.tasks.options:Options"}
PRODUCER_ENGINE = "tallymq._produce.engine:Engine"

__all__ = [
    "CLI_ROOT",
    "DJANGO_SETTINGS",
    "PRODUCER_ENGINE",
    "SETTINGS",
    "TASK_OPTIONS",
    "CountUsage",
    "Exit",
    "Put",
    "Rpc",
    "is_counted",
    "keys",
    "open_source",
]
