"""The geometry of the dependency map: where each box and arrow of the graph in `dependencies` is drawn."""

import textwrap
from collections.abc import Mapping, Sequence
from statistics import fmean
from typing import NamedTuple

from tallymq.service.fronts.http.console.dependencies import Vertex, rank_of

GROUPS_MAX = 8
"""Groups drawn on each side of a topic."""
BOX_HEIGHT = 108
LINE_HEIGHT = 16
BOX_GAP = 12
"""In pixels, as in monitoring.css. The lowest box has two lines for its name, and one for its states."""
LINES_MAX = 8
STATE_CHARACTERS = 18
NAME_CHARACTERS = 11
"""What a line holds in the narrowest box."""
NAME_LENGTH_MAX = 40
"""As in dependency_map.html."""


class Edge(NamedTuple):
    """An arrow between two columns. The heights are in pixels, and `label_x` is in percent."""

    start_y: int
    end_y: int
    label_x: int
    label_y: int
    rate: float
    tone: str


class Diagram(NamedTuple):
    """Connected topics with their groups: three columns, each centred, and the edges between them."""

    columns: tuple[list[Vertex], list[Vertex], list[Vertex]]
    edges: tuple[list[Edge], list[Edge]]
    height: int
    omitted: int
    """Groups beyond `GROUPS_MAX`."""
    lines: int
    """How many lines each box has, besides two for its name."""


def diagrams(topics: Sequence[Vertex], part: str = "") -> list[Diagram]:
    """Return a diagram for each set of these topics that share groups. Groups with `part` in their name come first."""

    def rank(group: Vertex) -> tuple[object, ...]:
        return part.lower() not in group.name.lower(), *rank_of(group)

    drawn = {
        topic: {group for side in (topic.sources, topic.targets) for group in sorted(side, key=rank)[:GROUPS_MAX]}
        for topic in topics
    }
    found, left = [], list(topics)
    while left:
        connected = [left.pop(0)]
        for topic in connected:
            connected += [each for each in left if drawn[each] & drawn[topic]]
            left = [each for each in left if each not in connected]
        found.append(_diagram(connected, set().union(*(drawn[topic] for topic in connected))))
    return found


def _diagram(topics: list[Vertex], groups: set[Vertex]) -> Diagram:
    def place(group: Vertex) -> tuple[float, str]:
        """A group goes beside the middle of its topics, which keeps the edges short."""
        return fmean(
            at for at, topic in enumerate(topics) if group in topic.sources or group in topic.targets
        ), group.name

    ordered = sorted(groups, key=place)
    producers, consumers = ([each for each in ordered if each.kind == kind] for kind in ("producer", "consumer"))
    lines = min(max(map(_lines_of, [*topics, *groups])), LINES_MAX)
    box_height = BOX_HEIGHT + (lines - 1) * LINE_HEIGHT
    pitch = box_height + BOX_GAP
    rows = max(len(producers), len(topics), len(consumers))
    middles = {
        vertex: round((at + (rows - len(column)) / 2) * pitch + box_height / 2)
        for column in (producers, topics, consumers)
        for at, vertex in enumerate(column)
    }
    omitted = {group for topic in topics for group in (*topic.sources, *topic.targets)} - groups
    edges = _edges(producers, topics, middles), _edges(topics, consumers, middles)
    return Diagram((producers, topics, consumers), edges, rows * pitch - BOX_GAP, len(omitted), lines)


def _lines_of(vertex: Vertex) -> int:
    name_lines = len(textwrap.wrap(vertex.name[:NAME_LENGTH_MAX], NAME_CHARACTERS))
    return max(name_lines - 2, 0) + sum(len(textwrap.wrap(state, STATE_CHARACTERS)) for state in vertex.states)


def _edges(sources: list[Vertex], targets: list[Vertex], middles: Mapping[Vertex, int]) -> list[Edge]:
    """Spread the ends of a box's edges over its height, and put each rate at the end that has fewer of them."""
    edges = []
    for source in sources:
        outgoing = [each for each in targets if each in source.targets]
        for target in outgoing:
            incoming = [each for each in sources if each in target.sources]
            start_y, end_y = middles[source] + _port(outgoing, target), middles[target] + _port(incoming, source)
            label = (81, end_y) if len(incoming) <= len(outgoing) else (16, start_y)
            is_held_up = source.spreads or source.cause is not None
            tone = (
                "bad" if any(each.spreads and each.tone == "bad" for each in (source, target)) else "warn" * is_held_up
            )
            edges.append(Edge(start_y, end_y, *label, source.targets[target], tone))
    return edges


def _port(others: list[Vertex], other: Vertex) -> int:
    step = min(22, (BOX_HEIGHT - 20) / len(others))
    return round((others.index(other) - (len(others) - 1) / 2) * step)
