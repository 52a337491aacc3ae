"""The method of `tally.admin` for the audit log, and what it returns."""

from datetime import datetime

from tallymq._base import times
from tallymq.admin._calls import Caller, built, check_count, operation
from tallymq.admin._reading import read, result
from tallymq.admin.messages import Page, place_of
from tallymq.proto import admin_pb2 as pb
from tallymq.types import Time

LISTED_MAX = 2_000_000


@result
class AuditRecord:
    """An administrative change, or the equal denials of one minute.

    Attributes:
        time: When the change began, or the time of the first denial.
        user: The caller; None if it was anonymous.
        credential: The id of its access key, "jwt" or "certificate".
        source: The caller's host.
        node: The node that acted or denied.
        action: An operation such as "delete_topic", or a denied action such as "publish".
        kind: The kind of the resource, such as "topic" or "cluster".
        resource: Its name.
        detail: The other arguments of a change, for people.
        result: "OK", an error's name, "STARTED" while a change has no outcome, or "WOULD_BE_DENIED".
        denied: Whether it is a denial, also one of audit-only mode.
        count: How many calls it stands for.
        last_time: When the change ended, or about the time of the last denial.

    Example:
        for record in tally.admin.list_audit_records(since="1d ago"):
            print(record.user, record.action, record.result)
    """

    time: datetime | None
    user: str | None
    credential: str | None
    source: str | None
    node: str | None
    action: str | None
    kind: str | None
    resource: str | None
    detail: str | None
    result: str | None
    denied: bool
    count: int
    last_time: datetime | None


class AuditOperations(Caller):
    """The part of `Operations` that reads the audit log."""

    @operation
    async def list_audit_records(
        self,
        *,
        since: Time | None = None,
        user: str | None = None,
        action: str | None = None,
        resource: str | None = None,
        tenant: str | None = None,
        denied: bool | None = None,
        limit: int = 100,
        after: str | None = None,
        timeout_s: float | None = None,
    ) -> Page[AuditRecord]:
        """List administrative changes, forced decisions and denials.

        Args:
            since: Only from this time on.
            user: Only this user, or `PREFIX*`.
            action: Only this action, or `PREFIX*`.
            resource: Only this resource, or `PREFIX*`.
            tenant: Only what this tenant may see.
            denied: True for only denials, and False for only changes.
            limit: The page size, 1 to 2,000,000.
            after: The `next` of the previous page.
            timeout_s: Overrides the client's timeout, for each 1,000 records.

        Returns:
            A page of records, newest first.

        Example:
            deletions = tally.admin.list_audit_records(since="1d ago", action="delete_*")
        """
        check_count("limit", limit, 1, LISTED_MAX)
        request = built(
            pb.ListAuditRecordsRequest,
            since_time_ms=0 if since is None else times.time_ms("since", since),
            user=user,
            action=action,
            resource=resource,
            tenant=tenant,
            after=place_of(after),
        )
        if denied is not None:
            request.denied = bool(denied)
        pages = await self._pages(request, pb.ListAuditRecordsReply, "records", limit, timeout_s)
        return Page((read(AuditRecord, each) for page in pages for each in page.records), pages[-1].next)
