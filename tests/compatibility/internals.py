"""The only imports of internal modules in this folder. Update them when those modules move."""

from tallymq.cli.exits import Exit
from tallymq.cli.program import root as CLI_ROOT  # noqa: N812 - a constant here
from tallymq.django.client import KNOWN as DJANGO_SETTINGS
from tallymq.service.config.loading import SETTINGS
from tallymq.service.core.forwarding.rpc import Rpc

__all__ = ["CLI_ROOT", "DJANGO_SETTINGS", "SETTINGS", "Exit", "Rpc"]
