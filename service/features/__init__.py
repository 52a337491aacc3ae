"""The registry of the optional features.

Each is a package whose `__init__` declares a `Feature`. Every server imports those declarations, and the rest of a
feature only once it is used. Features import the core, but neither each other nor the server.
"""

from tallymq.service.features import backups, mirrors, mqtt, remoting, webhooks

FEATURES = (mqtt.FEATURE, remoting.FEATURE, webhooks.FEATURE, mirrors.FEATURE, backups.FEATURE)


def admin_handlers(method: str) -> type | None:
    """Import and return the class that handles a method of the Admin service, if that belongs to a feature."""
    return next((each.load("handlers").Handlers for each in FEATURES if method in each.admin_methods), None)
