"""`tallymq transaction commit` and `rollback` with --group or --older: show a selection, ask, and decide it."""

from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace

from tallymq._base.formats import counted
from tallymq.admin import Transaction, TransactionList
from tallymq.cli.command import Run, confirm
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, PartlyDone, failure_of_call
from tallymq.cli.printer import Column, Item, Printer, item_of
from tallymq.cli.progress import ProgressBar
from tallymq.cli.values import length
from tallymq.exceptions import TallyError
from tallymq.proto.refusals import Error

SELECTED_MAX = 100_000
BATCH_MAX = 64
"""Decisions in flight. They share Raft entries and syncs, and each is authorized and audited like a single one."""

_DECIDED_MEANWHILE = frozenset(
    {Error.ALREADY_COMMITTED, Error.ALREADY_ROLLED_BACK, Error.HANDLE_EXPIRED, Error.UNKNOWN_TRANSACTION}
)
_SUMMARY_COLUMNS = (
    Column("GROUP", "group"),
    Column("TOPIC", "topic"),
    Column("IN DOUBT", "count", right=True),
    Column("OLDEST", "oldest"),
    Column("NEWEST", "newest"),
)


def select(run: Run, group: str | None, older_ms: int | None) -> TransactionList:
    """Return the matching transactions in doubt, and say what is left out."""
    found = run.reader.list_transactions(
        in_doubt=True, producer_group=group, older=length(older_ms), limit=SELECTED_MAX
    )
    run.say_missing(found.missing_shards)
    if found.next:
        run.printer.say(f"Only the first {SELECTED_MAX:,} are selected.")
    return found


class BatchDecision:
    """One decision for many transactions. `decided` is valid after a failure or Ctrl-C too."""

    def __init__(self, run: Run, *, commit: bool, operator: str, reason: str) -> None:
        self._run = run
        self._commit = commit
        self._operator = operator
        self._reason = reason
        self._rejections = Counter[str]()
        self.decided: list[Transaction] = []

    def ask(self, selected: Sequence[Transaction], *, yes: bool) -> None:
        """Show the selection by group and topic, warn, and ask. Raises like `confirm`."""
        Printer("table", out=self._run.printer.err).table(_summary(selected), _SUMMARY_COLUMNS)
        harm = "delivers messages for work that was undone" if self._commit else "loses messages of committed work"
        self._run.printer.say(
            f"warning: Only the producer's database knows which of these committed. A wrong decision {harm}, "
            "and the first decision is final. "
            "If that database still exists, start a producer of the group instead: it decides each one correctly."
        )
        verb = "Commit" if self._commit else "Roll back"
        confirm(f"{verb} {counted(len(selected), 'transaction')}?", yes=yes)

    def carry_out(self, selection: TransactionList) -> None:
        """Decide what was shown, and nothing that was prepared since. Raises Failure unless all of it is decided."""
        ids = [each.transaction_id for each in selection.transactions]
        try:
            with closing(ProgressBar(self._run.printer)) as bar:
                for start in range(0, len(ids), BATCH_MAX):
                    bar.advance(start, len(ids))
                    self._decide(ids[start : start + BATCH_MAX])
        finally:
            verb = "Committed" if self._commit else "Rolled back"
            self._run.printer.say(f"{verb} {counted(len(self.decided), 'transaction')}.")
        if participants := self._rejections.pop(Error.NOT_COORDINATOR, 0):
            self._run.printer.say(f"Skipped {counted(participants, 'participant')}: each follows its coordinator.")
        if selection.next or selection.missing_shards:
            raise PartlyDone(Exit.PARTLY_DONE, "More may be in doubt: repeat the command.")
        if others := self._rejections.total():
            raise PartlyDone(Exit.PARTLY_DONE, f"{others:,} got another decision first.")

    def _decide(self, ids: Sequence[str]) -> None:
        outcomes = self._run.writer.decide_each(ids, commit=self._commit, operator=self._operator, reason=self._reason)
        failures: list[Failure] = []
        for transaction_id, outcome in zip(ids, outcomes, strict=True):
            if not isinstance(outcome, TallyError):
                self.decided.append(outcome)
            elif outcome.name == Error.NOT_COORDINATOR:
                self._rejections[outcome.name] += 1
            elif outcome.name in _DECIDED_MEANWHILE:
                self._rejections[outcome.name] += 1
                self._run.printer.say(f"{transaction_id}: {outcome.message}")
            else:
                failures.append(failure_of_call(outcome, writes=True))
        if failures and self.decided:
            message = f"{failures[0].message} Repeat the command for the rest."
            raise replace(failures[0], message=message, exit=Exit.PARTLY_DONE, definite=None)
        if failures:
            raise replace(failures[0], definite=all(each.definite for each in failures))


def _summary(selected: Sequence[Transaction]) -> list[Item]:
    prepared = defaultdict[tuple[str, str], list[str]](list)
    for each in selected:
        prepared[each.producer_group, each.topic].append(str(item_of(each)["prepared_time"]))
    return [
        {"group": group, "topic": topic, "count": len(times), "oldest": min(times), "newest": max(times)}
        for (group, topic), times in sorted(prepared.items())
    ]
