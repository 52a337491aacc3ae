"""Who may change which nodes there are, and decide transactions of others."""

from __future__ import annotations

from dataclasses import dataclass

import structlog

from tallymq.service.config.loading import is_loopback
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.errors import Refused

log = structlog.get_logger("tallymq.service.auth.operators")


@dataclass(frozen=True)
class Operators:
    """`names`: of the certificates of operators; none: whoever may connect, but nobody nameless if `needs_name`."""

    names: tuple[str, ...] = ()
    needs_name: bool = False

    def check(self, principal: str) -> None:
        """Refuse a client, known by its certificate's common name ("" without one). Raises Refused NOT_AN_OPERATOR."""
        if self.names and principal not in self.names:
            raise Refused("NOT_AN_OPERATOR", f"{principal or 'a client without a certificate'} is not in `operators`")
        if self.needs_name and not principal:
            raise Refused("NOT_AN_OPERATOR", "a client without a certificate, and no `operators` are set")


def operators(settings: ServerSettings) -> Operators:
    """Return who the settings say. Where nodes know each other by certificates, nobody unknown lets a node in."""
    if settings.operators and not settings.client_certificate_required:
        log.warning("nobody is an operator: `operators` needs `client_ca` and `client_certificate_required`")
    needs_name = settings.peer_certificate is not None and not is_loopback(settings.listen.host)
    return Operators(settings.operators, needs_name)
