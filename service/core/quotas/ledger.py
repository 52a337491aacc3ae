"""Sums up the usage that nodes report, and divides rates among them. Runs on the metadata leader; reads no clock."""

import math
from collections.abc import Iterable, Mapping

from msgspec import Struct

from tallymq.txn.model.types import Quotas

REPORT_LIFETIME_S = 5.0
"""The report of a silent node counts this long. By then other nodes lead its shards and report them."""


class Report(Struct, array_like=True):
    """The usage of one subject on one node. `is_throttled` means that it would send more than the node accepts."""

    messages_per_second: float = 0.0
    bytes_per_second: float = 0.0
    is_throttled: bool = False
    stored_bytes: int = 0
    in_doubt: int = 0
    connections: int = 0


class Allotment(Struct, frozen=True, array_like=True):
    """The fractions of a subject's rates that one node may use, and the subject's usage on all other nodes."""

    message_share: float = 1.0
    byte_share: float = 1.0
    stored_bytes: int = 0
    in_doubt: int = 0


def fair_share(rate: int, demands: Iterable[float]) -> float:
    """Return the max-min fair fraction of a rate for a node that wants all of it, given the other nodes' demands."""
    if not rate:
        return 1.0
    ordered, left = sorted(demands), float(rate)
    sharers = len(ordered) + 1
    for demand in ordered:
        if demand >= left / sharers:
            break
        left, sharers = left - demand, sharers - 1
    return left / sharers / rate


class Ledger:
    """The latest report of each node. It is not replicated: a new leader has all reports again within a second."""

    def __init__(self) -> None:
        self._reports: dict[str, tuple[float, Mapping[str, Report]]] = {}

    def record(self, node: str, reports: Mapping[str, Report], now_s: float) -> None:
        """Replace a node's reports, which are keyed by subject."""
        self._reports[node] = now_s, reports

    def allotments(self, node: str, table: Mapping[str, Quotas], now_s: float) -> dict[str, Allotment]:
        """Return a node's allotment for each subject that is active on another node."""
        return {
            subject: Allotment(
                fair_share(quotas.messages_per_second, [_demand(each, each.messages_per_second) for each in others]),
                fair_share(quotas.bytes_per_second, [_demand(each, each.bytes_per_second) for each in others]),
                sum(each.stored_bytes for each in others),
                sum(each.in_doubt for each in others),
            )
            for subject, others in self._by_subject(now_s, without=node).items()
            if (quotas := table.get(subject)) is not None
        }

    def usage(self, now_s: float) -> dict[str, Quotas]:
        """Return the usage of each active subject, except for its topics."""
        return {
            subject: Quotas(
                messages_per_second=round(sum(each.messages_per_second for each in reports)),
                bytes_per_second=round(sum(each.bytes_per_second for each in reports)),
                stored_bytes=sum(each.stored_bytes for each in reports),
                connections=max(each.connections for each in reports),
                in_doubt=sum(each.in_doubt for each in reports),
            )
            for subject, reports in self._by_subject(now_s).items()
        }

    def _by_subject(self, now_s: float, without: str = "") -> dict[str, list[Report]]:
        self._reports = {node: each for node, each in self._reports.items() if now_s - each[0] < REPORT_LIFETIME_S}
        found: dict[str, list[Report]] = {}
        for node, (_, reports) in self._reports.items():
            for subject, report in reports.items() if node != without else ():
                found.setdefault(subject, []).append(report)
        return found


def _demand(report: Report, used: float) -> float:
    return math.inf if report.is_throttled else used
