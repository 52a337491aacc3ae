"""Check the outcomes of transactions.

outcome-flip               a transaction was reported both as committed and as rolled back
rolled-back-delivered      a message of a rolled-back transaction is visible
undecided-delivered        a message is visible although no client requested a commit
half-delivered             some of a transaction's messages are visible, and others are missing at the end
committed-never-delivered  all messages of a committed transaction are missing at the end
check-gap                  an in-doubt transaction went unchecked for too long while a producer was available
"""

from collections.abc import Iterator

from tests.workloads.checker_seen import Anomaly, Seen, Transaction
from tests.workloads.history import Decision, Outcome


def anomalies(seen: Seen) -> Iterator[Anomaly]:
    """Yield the anomalies of transactions."""
    visible = seen.visible_ids()
    for name, transaction in seen.transactions.items():
        yield from _outcome(name, transaction, visible)
        yield from _whole(seen, name, transaction, visible)
    yield from _check_gaps(seen)


def _outcome(name: str, transaction: Transaction, visible: set[str]) -> Iterator[Anomaly]:
    outcomes = transaction.outcomes()
    shown = sorted(set(transaction.messages()) & visible)
    if len(outcomes) > 1:
        yield Anomaly("outcome-flip", f"{name} is said to be committed and to be rolled back")
    if shown and Decision.ROLLED_BACK in outcomes:
        yield Anomaly("rolled-back-delivered", f"{name} is rolled back, and {shown[0]} was seen")
    if shown and Decision.COMMITTED not in outcomes and not transaction.may_be(Decision.COMMITTED):
        yield Anomaly("undecided-delivered", f"nobody committed {name}, and {shown[0]} was seen")


def _whole(seen: Seen, name: str, transaction: Transaction, visible: set[str]) -> Iterator[Anomaly]:
    messages = transaction.messages()
    judged = [message for message in messages.values() if _is_judged(seen, message.topic, message.queue)]
    absent = sorted(message.id for message in judged if message.id not in visible)
    committed = Decision.COMMITTED in transaction.outcomes()
    if not absent or not (committed or set(messages) & visible):
        return
    if len(absent) < len(messages):
        yield Anomaly("half-delivered", f"{name} was seen, but for {', '.join(absent)}")
    else:
        yield Anomaly("committed-never-delivered", f"{name} is committed, and nothing of it is there")


def _is_judged(seen: Seen, topic: str, queue: int) -> bool:
    """Return whether a queue was read in full from offset 0, which is needed to prove that a message is missing."""
    log = seen.logs.get((topic, queue))
    return log is not None and log.first_offset == 0


def _check_gaps(seen: Seen) -> Iterator[Anomaly]:
    for calm in seen.calms:
        for name, transaction in seen.transactions.items():
            stored = [one for one in transaction.prepares if one.outcome is Outcome.OK]
            if not stored or stored[0].producer_group != calm.producer_group:
                continue
            decided_us = [one.began_us for one in transaction.decides if one.outcome is not Outcome.REFUSED]
            begin_us = max(calm.began_us, min(one.ended_us for one in stored))
            end_us = min([calm.ended_us, *decided_us])
            asked_us = sorted(one.began_us for one in transaction.checks if begin_us <= one.began_us <= end_us)
            for before, after in zip([begin_us, *asked_us], [*asked_us, end_us], strict=True):
                if after - before > calm.check_gap_us_max:
                    yield Anomaly("check-gap", f"{name} was in doubt, and not asked about for {after - before} us")
                    break
