"""Converts the request and the reply of ListAuditRecords."""

from __future__ import annotations

from tallymq.proto import admin_pb2 as pb
from tallymq.service.core.admin.access.audit import AuditFilter, AuditPage


def filter_of(request: pb.ListAuditRecordsRequest) -> AuditFilter:
    """Decode the filters of a request."""
    denied = request.denied if request.HasField("denied") else None
    return AuditFilter(request.since_time_ms, request.user, request.action, request.resource, request.tenant, denied)


def page_message(page: AuditPage) -> pb.ListAuditRecordsReply:
    """Encode a page."""
    names = [field.name for field in pb.AuditRecord.DESCRIPTOR.fields]
    records = [pb.AuditRecord(**{name: getattr(each, name) for name in names}) for each in page.records]
    return pb.ListAuditRecordsReply(records=records, next=page.next)
