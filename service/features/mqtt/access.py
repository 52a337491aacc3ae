"""As whom a session acts.

Nodes authorize whole topics. A grant on MQTT topics is narrower, so the session's server checks each name and filter
against it, and only then calls the core with `Principal.over_mqtt`.

Only that server knows the client ID. Nodes trust its check, since it could act as any client anyway.
"""

from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.access.mqtt_grants import Filters
from tallymq.service.features.mqtt.store import Grants


class Access:
    """The grants on MQTT topics of one client. What they do not cover is left to its grants on whole topics."""

    def __init__(self, principal: Principal, client_id: str) -> None:
        self.principal = principal
        self._client_id = client_id
        self._filters = Filters((), principal.name, client_id)
        self._revision = 0

    def update(self, found: Grants) -> None:
        """Follow a change of the grants. Answers may arrive out of order."""
        if found.revision >= self._revision:
            self._filters = Filters(found.grants, self.principal.name, self._client_id)
            self._revision = found.revision

    def to_publish(self, name: str) -> Principal:
        """Return who publishes to a topic name."""
        return self.principal.over_mqtt() if self._filters and self._filters.cover("publish", name) else self.principal

    def to_consume(self, pattern: str) -> Principal:
        """Return who subscribes to a filter, or reads a message of a topic name."""
        return self.principal.over_mqtt() if self._filters.cover("consume", pattern) else self.principal

    def to_read(self) -> Principal:
        """Return who reads topics for the subscriptions that `to_consume` has admitted."""
        return self.principal.over_mqtt() if self._filters else self.principal
