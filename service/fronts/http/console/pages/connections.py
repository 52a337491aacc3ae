"""The connections of clients, and closing them."""

from typing import Literal

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Page, Prompt, View, Visit, url

_FILTERS = ("server", "address", "protocol", "user", "tenant", "client_id")


async def _list(visit: Visit) -> View:
    filters = visit.kept(*_FILTERS)
    request = pb.ListConnectionsRequest(after=visit.parsed("after", parsing.place, b""), limit=ROWS, **filters)
    reply = await visit.admin.list_connections(request, visit.principal)
    return View("connections.html", {"reply": reply, "filters": filters})


async def _ask(visit: Visit) -> Prompt:
    filters = visit.kept(*_FILTERS)
    chosen = ", ".join(f"{name.replace('_', ' ')} {value}" for name, value in filters.items() if value)
    request = pb.ListConnectionsRequest(after=b"", limit=ROWS, **filters)
    found = await visit.admin.list_connections(request, visit.principal)
    at_least = "at least " if found.next or found.missing_servers else ""
    plan = [
        f"Close the connections with {chosen or 'no filter'}: {at_least}{len(found.connections):,} now.",
        "Any that match by the time you confirm are closed too.",
        "Their calls fail. The clients may connect again.",
    ]
    return Prompt("Close connections", "Close", url("connections"), plan, hidden=filters, is_destructive=True)


async def _close(visit: Visit) -> Done:
    reply = await visit.admin.close_connections(pb.CloseConnectionsRequest(**visit.kept(*_FILTERS)), visit.principal)
    missing = f" No answer from {', '.join(reply.missing_servers)}." if reply.missing_servers else ""
    tone: Literal["good", "warn"] = "good" if reply.count and not missing else "warn"
    return Done(url("connections"), f"Connections closed: {reply.count:,}.{missing}", tone)


ROUTES = (Page("connections", "connections", _list, _FILTERS), Action("connections/close", "connections", _ask, _close))
