"""The audit log."""

from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.fronts.http.console.visit import ROWS, Page, View, Visit

_FILTERS = ("user", "action", "resource", "since", "show")


async def _list(visit: Visit) -> View:
    request = pb.ListAuditRecordsRequest(
        user=visit.text("user"),
        action=visit.text("action"),
        resource=visit.text("resource"),
        since_time_ms=visit.parsed("since", parsing.moment, 0),
        after=visit.parsed("after", parsing.place, b""),
        limit=ROWS,
    )
    if visit.text("show"):
        request.denied = visit.text("show") == "denials"
    reply = await visit.admin.list_audit_records(request, visit.principal)
    return View("audit.html", {"reply": reply, "filters": visit.kept(*_FILTERS)})


ROUTES = (Page("audit", "audit", _list, _FILTERS),)
