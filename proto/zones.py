"""The rules about zones that the server's plans and the client's health checks share."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Set
from typing import NamedTuple


class ZoneWarning(NamedTuple):
    """A sign that the cluster does not know where the nodes of `subject` are."""

    subject: str
    message: str
    action: str


def stopped_shards(voters: Mapping[int, Set[str]], lost: Collection[str]) -> list[int]:
    """Return the shards that have no majority of their `voters` without the `lost` nodes."""
    return [number for number, nodes in sorted(voters.items()) if 2 * len(nodes - set(lost)) <= len(nodes)]


def missing_zones(zones: Mapping[str, str]) -> Iterator[ZoneWarning]:
    """Warn of members without a zone among members with one. Placement takes them for a further zone."""
    missing = sorted(node for node, zone in zones.items() if not zone)
    if missing and len(missing) < len(zones):
        subject = ", ".join(missing)
        message = f"No zone is set for {subject}, unlike for other nodes, so the loss of any zone may stop shards."
        pairs = " ".join(f"{node}=ZONE" for node in missing)
        yield ZoneWarning(subject, message, f"Run `tallymq node set-zone {pairs}`.")


def ignored_zones(zones: Mapping[str, str], configured: Mapping[str, Mapping[str, str]]) -> Iterator[ZoneWarning]:
    """Warn of settings that contradict the members' `zones`. `configured` has the zones in each node's settings."""
    sources: dict[tuple[str, str], list[str]] = defaultdict(list)
    for source, members in sorted(configured.items()):
        for node, zone in members.items():
            if source in zones and node in zones and zone != zones[node]:
                sources[node, zone].append(source)
    for (node, zone), names in sorted(sources.items()):
        actual = f"its zone is {zones[node]}" if zones[node] else "it has no zone"
        message = f"The settings of {', '.join(names)} put {node} in zone {zone}, which is not in force: {actual}."
        action = f"Correct `members` there and restart, or run `tallymq node set-zone {node}={zone}`."
        yield ZoneWarning(node, message, action)
