"""Transactions: the list, one transaction's timeline, and an operator's check or decision."""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from tallymq._base.formats import counted
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.service.core.admin.transactions.handlers import OPERATOR_BYTES_MAX
from tallymq.service.core.errors import Refused, clipped
from tallymq.service.fronts.http.console.pages.messages import get_message
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, url

_FINISHED = (
    pb.TRANSACTION_EVENT_KIND_ACKNOWLEDGED,
    pb.TRANSACTION_EVENT_KIND_DEAD_LETTER,
    pb.TRANSACTION_EVENT_KIND_FILTERED,
    pb.TRANSACTION_EVENT_KIND_SKIPPED,
    pb.TRANSACTION_EVENT_KIND_PASSED,
)
_UNFINISHED = (pb.TRANSACTION_EVENT_KIND_DELIVERED, pb.TRANSACTION_EVENT_KIND_WAITING)


async def _list(visit: Visit) -> View:
    state = visit.text("state") or "in-doubt"
    request = pb.ListTransactionsRequest(
        in_doubt=state == "in-doubt",
        unanswered=state == "unanswered",
        producer_group=visit.text("group"),
        older_ms=visit.parsed("older_than", parsing.duration, 0),
        after=visit.parsed("after", parsing.place, b""),
        limit=ROWS,
    )
    reply = await visit.admin.list_transactions(request, visit.principal)
    return View("transactions.html", {"reply": reply, "state": state})


async def _get(visit: Visit) -> pb.GetTransactionReply:
    request = pb.GetTransactionRequest(transaction_id=visit.parsed("id", parsing.identity, b""))
    return await visit.admin.get_transaction(request, visit.principal)


async def _show(visit: Visit) -> View:
    reply = await _get(visit)
    transaction, message = reply.transaction, None
    if transaction.state == pb.TRANSACTION_STATE_COMMITTED and visit.may("browse", "topic", transaction.topic):
        with suppress(Refused):
            message = await get_message(visit)
    is_final = transaction.state == pb.TRANSACTION_STATE_ROLLED_BACK or (
        reply.events[-1].kind in _FINISHED and not any(each.kind in _UNFINISHED for each in reply.events)
    )
    shown = {"events": reply.events, "message": message, "is_final": is_final, "id": visit.text("id").lower()}
    return View("transaction.html", {"transaction": transaction, **shown})


async def _ask_check(visit: Visit) -> Prompt:
    group = (await _get(visit)).transaction.producer_group
    plan = [f"A producer of {group} is asked now whether its database transaction committed. Its answer decides."]
    return Prompt("Check the transaction", "Check now", _address(visit), plan, hidden=visit.kept("id"))


async def _check(visit: Visit) -> Done:
    request = pb.CheckTransactionRequest(transaction_id=visit.parsed("id", parsing.identity, b""))
    if sessions := (await visit.admin.check_transaction(request, visit.principal)).sessions:
        return Done(
            _address(visit), f"The check is on its way; the group has {counted(sessions, 'producer')} connected."
        )
    return Done(_address(visit), "The check is due, but no producer of the group is connected. Start one.")


async def _ask_decide(commit: bool, visit: Visit) -> Prompt:
    found, verb = (await _get(visit)).transaction, "Commit" if commit else "Roll back"
    plan = [
        f"Transaction {visit.text('id')} of {found.producer_group} will be {'committed' if commit else 'rolled back'}.",
        f"Its messages, on {found.topic} and any other topic, will {'' if commit else 'never '}be delivered.",
        f"This is final. Make sure that the sender's database transaction {'did' if commit else 'did not'} commit.",
    ]
    fields = [Field("reason", "Reason", help="It is shown in the timeline and the audit log.", required=True)]
    if not visit.principal.name:
        fields.append(Field("operator", "Your name", required=True))
    return Prompt(f"{verb} by hand", verb, _address(visit), plan, fields, visit.kept("id"), is_destructive=True)


async def _decide(commit: bool, visit: Visit) -> Done:
    request = pb.DecideTransactionRequest(
        transaction_id=visit.parsed("id", parsing.identity, b""),
        commit=commit,
        operator=clipped(visit.principal.name, OPERATOR_BYTES_MAX) or visit.text("operator"),
        reason=visit.text("reason"),
    )
    await visit.admin.decide_transaction(request, visit.principal)
    return Done(_address(visit), f"The transaction is {'committed' if commit else 'rolled back'}.")


def _address(visit: Visit) -> str:
    return url("transaction", id=visit.text("id"))


ROUTES: tuple[Page | Action, ...] = (
    Page("transactions", "transactions", _list, ("group", "older_than")),
    Page("transaction", "transactions", _show),
    Action("transaction/check", "transactions", _ask_check, _check),
    Action("transaction/commit", "transactions", partial(_ask_decide, True), partial(_decide, True)),
    Action("transaction/rollback", "transactions", partial(_ask_decide, False), partial(_decide, False)),
)
