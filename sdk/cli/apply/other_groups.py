"""Looks at the groups that no file names. A revert may have removed one from the files, or a service was renamed."""

import re
import time
from collections.abc import Collection, Mapping, Sequence

from tallymq._base.formats import counted
from tallymq.admin._extended import GroupOutline
from tallymq.cli.apply.leftovers import leftovers_of_group
from tallymq.cli.apply.plan import Plan
from tallymq.cli.command import Run
from tallymq.cli.failure import Failure
from tallymq.cli.progress import tracking
from tallymq.proto.refusals import Error

NAMES_MAX = 5
"""How many groups or topics one warning names."""
_SHARED_SUBSCRIPTION = re.compile(r".+\.[0-9a-f]{16}")
"""The group of a shared MQTT subscription. The server sets its filter and expiry, so no file should name them."""


def warn_of_other_groups(
    run: Run, plan: Plan, listed: Mapping[str, GroupOutline | None], new_groups: Mapping[str, Collection[str]]
) -> None:
    """Warn of those groups' leftover settings, and of new groups that take their topics.

    `new_groups` has each group that has never been given a message, with the topics for which no file gives a start.
    """
    names = [name for name in plan.unnamed["group"] if not _SHARED_SUBSCRIPTION.fullmatch(name)]
    topics_of_others = {}
    described = _describe(run, plan, [name for name in names if listed[name] is None])
    for other in filter(None, (listed[name] or described.get(name) for name in names)):
        leftovers = leftovers_of_group(other.group, {}, plan.known["topic"], is_named=False)
        plan.add_leftovers("group", other.group.name, other.topics, leftovers)
        topics_of_others[other.group.name] = set(other.topics)
    for name, topics in new_groups.items():
        _warn_of_rename(plan, name, set(topics), topics_of_others)


def _describe(run: Run, plan: Plan, names: Sequence[str]) -> dict[str, GroupOutline]:
    """Describe as many groups as the timeout allows. They only cause warnings, so no failure here fails the run."""
    found = {}
    left_out = len(names)
    until_s = time.monotonic() + run.timeout_ms / 1_000
    with tracking(run.printer, "Reading the groups that no file names", names) as tracked:
        for name in tracked:
            if time.monotonic() >= until_s:
                break
            try:
                found[name] = run.reader.outline_group(name)
            except Failure as failure:
                # A group may have been deleted since it was listed.
                if failure.name != Error.UNKNOWN_GROUP:
                    continue
            left_out -= 1
    if left_out:
        plan.warnings.append(
            f"The plan leaves out {counted(left_out, 'group')} that no file names, so it may miss a filter, an expiry "
            "or a rename. Try again with a longer --timeout."
        )
    return found


def _warn_of_rename(plan: Plan, name: str, topics: set[str], topics_of_others: Mapping[str, set[str]]) -> None:
    others = [other for other, its_topics in topics_of_others.items() if not topics.isdisjoint(its_topics)]
    if not others:
        return
    # A renamed service keeps its topics, so the group with the most similar ones is the likeliest.
    others.sort(key=lambda other: len(topics ^ topics_of_others[other]))
    shared = sorted(topics & set().union(*(topics_of_others[other] for other in others)))
    plan.warnings.append(
        f"The new group {name} takes {_listed(shared)}, like {_listed(others)}, which no file names. If a service was "
        f"renamed, {name} gets every retained message again, and the inbox does not skip them. Keep the old group's "
        f"name, in the files and in the consumer, or give {name} a start-like. If {name} does other work, name the "
        "old group in a file too."
    )


def _listed(names: Sequence[str]) -> str:
    shown = ", ".join(names[:NAMES_MAX])
    return shown if len(names) <= NAMES_MAX else f"{shown} and {len(names) - NAMES_MAX:,} more"
