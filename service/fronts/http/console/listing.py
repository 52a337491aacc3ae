"""Pages through topics, groups or users, which the core lists by name, with a filter on the name."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from tallymq.service.fronts.http.console.visit import ROWS, Visit

FETCHES_MAX = 5
"""Calls for one page. If a filter matches little, the page is short and the user goes on from there."""


class _Named(Protocol):
    @property
    def name(self) -> str: ...


async def named_page[Item: _Named](
    visit: Visit, fetch: Callable[[str, int], Awaitable[Sequence[Item]]], limit_max: int = 1_000
) -> tuple[list[Item], str]:
    """Return the items after the argument `after` whose names contain `q`, and the next `after` if there are more."""
    wanted, after = visit.text("q").lower(), visit.arguments.get("after", "")
    limit, found = limit_max if wanted else ROWS + 1, list[Item]()
    for _ in range(FETCHES_MAX):
        page = await fetch(after, limit)
        found += [each for each in page if wanted in each.name.lower()]
        if len(found) > ROWS:
            return found[:ROWS], found[ROWS - 1].name
        if len(page) < limit:
            return found, ""
        after = page[-1].name
    return found, after
