"""What a survey says about an upgrade. A notice is a check, a subject, a message and an action."""

import re
from collections.abc import Iterator, Set

from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Survey


def upgrade_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield the notices about the setting `hold_upgrades`."""
    holders = _holders(cluster_view)
    if not holders:
        return
    if features := held_features(cluster_view):
        message = f"An upgrade is held, so the nodes can still go back. These features wait: {'; '.join(features)}."
        action = "Once all nodes run the new version and you trust it, run `tallymq cluster finish-upgrade`."
        yield "nodes", cluster_view.cluster, message, action
    knowing = [answer.node for answer in cluster_view.responding if answer.report.HasField("upgrade")]
    if others := ", ".join(node for node in knowing if node not in holders):
        message = f"`hold_upgrades` is set on {', '.join(holders)}, but not on {others}."
        action = "Give all nodes the same setting. Until then, upgrades are held as long as one node has it."
        yield "nodes", others, message, action


def held_features(cluster_view: Survey) -> list[str]:
    """Return the features that wait for `tallymq cluster finish-upgrade`."""
    return _waiting_features(cluster_view) if _holders(cluster_view) else []


def last_old_node_notices(stopping: Set[str], cluster_view: Survey) -> Iterator[Notice]:
    """Yield a notice if upgrading these nodes would raise the cluster's formats."""
    if _holders(cluster_view) or not _waiting_features(cluster_view):
        return
    newest = _newest_version(cluster_view)
    # A node that does not answer reports the version 0. It may be old, but that cannot be relied on.
    old = {answer.node for answer in cluster_view.answers if answer.report.upgrade.machine_version_max < newest}
    remains = any(answer.node in old - stopping for answer in cluster_view.responding)
    if not remains and (last := ", ".join(sorted(old & stopping))):
        message = f"After {last}, no node is known to run the earlier version: the upgrade then cannot be undone."
        action = "To keep a way back, start the new version with the setting `hold_upgrades = true`."
        yield "upgrade", last, message, action


def release_order(version: str) -> tuple[list[int], str]:
    """Return a sort key by which 0.10.0 follows 0.9.0. It accepts any text, such as the version of a local build."""
    return [int(number) for number in re.findall(r"[0-9]+", version)], version


def _holders(cluster_view: Survey) -> list[str]:
    return [answer.node for answer in cluster_view.responding if answer.report.upgrade.holds]


def _newest_version(cluster_view: Survey) -> int:
    return max((answer.report.upgrade.machine_version_max for answer in cluster_view.responding), default=0)


def _waiting_features(cluster_view: Survey) -> list[str]:
    """Return the longest list: an older node does not know all features, and a new replica reports none."""
    reported = (list(answer.report.upgrade.waiting_features) for answer in cluster_view.responding)
    return max(reported, key=len, default=[])
