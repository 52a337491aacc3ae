"""Warns if a change of a group's settings has no effect on some of its topics."""

import logging

from tallymq.proto import admin_pb2 as pb

NAMED_MAX = 10
"""The most topics that one warning names."""

log = logging.getLogger("tallymq")


def warn_of_overrides(group: pb.Group, changes: pb.GroupSettings) -> None:
    """Name the topics whose override keeps a changed value from applying. `group` is the result of the change."""
    topics = [
        each.topic
        for each in group.topic_settings
        if any(getattr(each.settings, field.name) != value for field, value in changes.ListFields())
    ]
    if not topics:
        return
    more = f" and {len(topics) - NAMED_MAX} more" if len(topics) > NAMED_MAX else ""
    log.warning(
        "The change has no effect on %s, where group %s has an override, as a consumer's `retry=` creates. Repeat it "
        "for that topic, or remove the override: `tallymq group update %s --topic %s --remove-override`.",
        ", ".join(topics[:NAMED_MAX]) + more,
        group.name,
        group.name,
        topics[0],
    )
