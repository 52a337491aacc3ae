"""Which pages a user may open. The menu and the macros of `ui.html` leave out the links that could only be denied."""

from urllib.parse import parse_qsl

from tallymq.service.core.access.policy import UNRESOLVED, Kind, tenant_of
from tallymq.service.fronts.http.console.visit import Visit

_Need = tuple[str, Kind, str]
"""The arguments of `Visit.may`."""


def may_open(visit: Visit | None, address: str) -> bool:
    """Return whether the caller has the grants for the page at an address. Actions are left to their pages."""
    if visit is None:
        return True
    path, _, query = address.partition("?")
    arguments = dict(parse_qsl(query))
    name, topic, group = (arguments.get(each, "") for each in ("name", "topic", "group"))
    tenant = tenant_of(visit.principal.name)
    describes_cluster: _Need = ("describe", "cluster", "")
    manages: _Need = ("manage_access", "tenant" if tenant else "cluster", tenant)
    reads: _Need = ("browse", "topic", topic or UNRESOLVED)
    needs: dict[str, list[_Need]] = {
        "": [describes_cluster],
        "map": [describes_cluster],
        "cluster": [describes_cluster],
        "audit": [manages],
        "connections": [manages],
        "topic": [("describe", "topic", name)],
        "tenant": [("describe", "tenant", name)],
        "group": [("describe", "consumer_group", name)],
        "user": [("manage_access", "user", name)],
        "messages": [reads],
        "message": [reads],
        "trace": [reads],
        "transaction": [("describe", "producer_group", UNRESOLVED)],
        "transactions": [("describe", "producer_group", group)] if group else [],
        "dead-letters": [("describe", "consumer_group", group), reads] if group else [],
    }
    return all(visit.may(*each) for each in needs.get(path.removeprefix("/console").removeprefix("/"), ()))
