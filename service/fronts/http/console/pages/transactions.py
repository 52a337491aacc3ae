"""Transactions: the list, one transaction's timeline, and an operator's check or decision."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from tallymq._base.formats import counted
from tallymq.proto import admin_pb2 as pb
from tallymq.proto import parsing
from tallymq.proto.broker_logic.encoding import transaction_message
from tallymq.proto.broker_logic.model import Contents, Transaction
from tallymq.service.core.admin.transactions.handlers import OPERATOR_BYTES_MAX, TransactionAdmin, TransactionFilter
from tallymq.service.core.admin.transactions.timeline import contents_text
from tallymq.service.core.errors import Error, Refused, clipped
from tallymq.service.fronts.admin import replies
from tallymq.service.fronts.http.console.pages.messages import get_message
from tallymq.service.fronts.http.console.survey import ANSWER_S_MAX
from tallymq.service.fronts.http.console.visit import ROWS, Action, Done, Field, Page, Prompt, View, Visit, url
from tallymq.txn.model.types import Inherited, TransactionState

_FINISHED = (
    pb.TRANSACTION_EVENT_KIND_ACKNOWLEDGED,
    pb.TRANSACTION_EVENT_KIND_DEAD_LETTER,
    pb.TRANSACTION_EVENT_KIND_FILTERED,
    pb.TRANSACTION_EVENT_KIND_SKIPPED,
    pb.TRANSACTION_EVENT_KIND_PASSED,
)
_UNFINISHED = (pb.TRANSACTION_EVENT_KIND_DELIVERED, pb.TRANSACTION_EVENT_KIND_WAITING)
_NOT_STORED = (
    "Its producer has not stored the message that decides this transaction. Unless that arrives first, the broker "
    "rolls this part back by itself, and the producer's commit fails."
)
_UNREACHABLE = "The message that decides this transaction is on a shard that does not answer."


class Row(NamedTuple):
    """A transaction with its topics and keys, if they are known."""

    transaction: pb.Transaction
    contents: Contents | None


class _Found(NamedTuple):
    """A transaction and its timeline. `obstacle` says why a part's coordinator, which would decide it, is not shown."""

    stored: Transaction
    events: list[pb.TransactionEvent]
    obstacle: str = ""

    @property
    def is_in_doubt(self) -> bool:
        return self.stored.state is TransactionState.IN_DOUBT

    @property
    def is_checked(self) -> bool:
        """Whether a check can decide it: after a restore, a transaction that has lost a part waits for an operator."""
        return self.stored.half.inherited is not Inherited.INCOMPLETE

    @property
    def address(self) -> str:
        return url("transaction", id=self.stored.transaction_id)


def rows_of(transactions: Iterable[Transaction]) -> list[Row]:
    """Return the rows of the macro `records.transactions`."""
    return [Row(transaction_message(each), each.contents) for each in transactions]


async def _list(visit: Visit) -> View:
    state = visit.text("state") or "in-doubt"
    wanted = TransactionFilter(
        in_doubt=state == "in-doubt",
        unanswered=state == "unanswered",
        producer_group=visit.text("group"),
        topic=visit.text("topic"),
        older_ms=visit.parsed("older_than", parsing.duration, 0),
        with_contents=True,
    )
    after = visit.parsed("after", parsing.place, b"")
    page = await visit.core.forwarding.call(TransactionAdmin.list_transactions, visit.principal, wanted, after, ROWS)
    is_filtered = wanted != TransactionFilter(in_doubt=True, with_contents=True)
    has_all = not (is_filtered or after or page.next)
    shown = {"page": page, "rows": rows_of(page.transactions), "state": state, "has_all": has_all}
    return View("transactions.html", shown)


async def _get(visit: Visit, transaction_id: bytes) -> _Found:
    stored, events = await visit.core.forwarding.call(
        TransactionAdmin.get_transaction, visit.principal, transaction_id, with_contents=True
    )
    return _Found(stored, [*map(replies.event, events)])


async def _find(visit: Visit) -> _Found:
    """Return the message that the argument `id` names or, while that is in doubt, the transaction that decides it."""
    return await _deciding(visit, await _get(visit, visit.parsed("id", parsing.identity, b"")))


async def whole_transactions(visit: Visit, messages: Iterable[Transaction]) -> list[Row]:
    """Return one row for each transaction that some of these messages in doubt belong to."""
    parts = {each.deciding_id: _Found(each, []) for each in messages}
    found = await asyncio.gather(*(_deciding(visit, each) for each in parts.values()))
    return rows_of(each.stored for each in found)


async def _deciding(visit: Visit, found: _Found) -> _Found:
    if not found.is_in_doubt or found.stored.decides_itself:
        return found
    try:
        async with asyncio.timeout(ANSWER_S_MAX):
            return await _get(visit, found.stored.deciding_id)
    except TimeoutError:
        return found._replace(obstacle=_UNREACHABLE)
    except Refused as refused:
        return found._replace(obstacle=_NOT_STORED if refused.name == Error.UNKNOWN_TRANSACTION else _UNREACHABLE)


async def _show(visit: Visit) -> View | Done:
    found = await _find(visit)
    stored, message = found.stored, None
    if stored.transaction_id.hex() != visit.text("id").lower():
        return Done(found.address)
    if stored.state is TransactionState.COMMITTED and visit.may("browse", "topic", stored.half.topic):
        with suppress(Refused):
            message = await get_message(visit)
    is_final = stored.state is TransactionState.ROLLED_BACK or (
        found.events[-1].kind in _FINISHED and not any(each.kind in _UNFINISHED for each in found.events)
    )
    shown = {"found": found, "message": message, "is_final": is_final, "id": stored.transaction_id.hex()}
    return View("transaction.html", {"transaction": transaction_message(stored), **shown})


def _nothing_to_do(found: _Found) -> Done | None:
    """Return why a transaction can be neither checked nor decided, or None if it can."""
    if not found.is_in_doubt:
        outcome = "committed" if found.stored.state is TransactionState.COMMITTED else "rolled back"
        return Done(found.address, f"Nothing was changed: the transaction is {outcome} already.", "warn")
    return Done(found.address, f"Nothing was changed. {found.obstacle}", "warn") if found.obstacle else None


async def _ask_check(visit: Visit) -> Prompt | Done:
    found = await _find(visit)
    if done := _nothing_to_do(found):
        return done
    if not found.is_checked:
        return Done(found.address, "No check can decide this transaction. Commit it or roll it back.", "warn")
    group = found.stored.half.producer_group
    plan = [f"A producer of {group} is asked now whether its database transaction committed. Its answer decides."]
    return Prompt("Check the transaction", "Check now", found.address, plan, hidden=visit.kept("id"))


async def _check(visit: Visit) -> Done:
    found = await _find(visit)
    request = pb.CheckTransactionRequest(transaction_id=found.stored.transaction_id)
    if sessions := (await visit.admin.check_transaction(request, visit.principal)).sessions:
        return Done(found.address, f"The check is on its way; the group has {counted(sessions, 'producer')} connected.")
    return Done(found.address, "The check is due, but no producer of the group is connected. Start one.", "warn")


async def _ask_decide(commit: bool, visit: Visit) -> Prompt | Done:
    found = await _find(visit)
    if done := _nothing_to_do(found):
        return done
    stored, verb = found.stored, "Commit" if commit else "Roll back"
    outcome = "committed" if commit else "rolled back"
    plan = [
        f"Transaction {stored.transaction_id.hex()} of {stored.half.producer_group} will be {outcome}.",
        f"Its messages will {'' if commit else 'never '}be delivered: {contents_text(stored)}.",
        f"This is final. Make sure that the sender's database transaction {'did' if commit else 'did not'} commit.",
    ]
    fields = [Field("reason", "Reason", help="It is shown in the timeline and the audit log.", required=True)]
    if not visit.principal.name:
        fields.append(Field("operator", "Your name", required=True))
    return Prompt(f"{verb} by hand", verb, found.address, plan, fields, visit.kept("id"), is_destructive=True)


async def _decide(commit: bool, visit: Visit) -> Done:
    found = await _find(visit)
    request = pb.DecideTransactionRequest(
        transaction_id=found.stored.transaction_id,
        commit=commit,
        operator=clipped(visit.principal.name, OPERATOR_BYTES_MAX) or visit.text("operator"),
        reason=visit.text("reason"),
    )
    await visit.admin.decide_transaction(request, visit.principal)
    return Done(found.address, f"The transaction is {'committed' if commit else 'rolled back'}.")


ROUTES: tuple[Page | Action, ...] = (
    Page("transactions", "transactions", _list, ("group", "topic", "older_than")),
    Page("transaction", "transactions", _show),
    Action("transaction/check", "transactions", _ask_check, _check),
    Action("transaction/commit", "transactions", partial(_ask_decide, True), partial(_decide, True)),
    Action("transaction/rollback", "transactions", partial(_ask_decide, False), partial(_decide, False)),
)
