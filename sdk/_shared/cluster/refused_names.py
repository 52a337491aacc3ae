"""Notices about MQTT topic names whose messages are refused."""

from collections.abc import Iterator

from tallymq._base.formats import time_text
from tallymq._shared.cluster.setup import Notice
from tallymq._shared.cluster.survey import Survey

NAMED_MAX = 10
_ACTIONS = {
    "UNKNOWN_TOPIC": "Correct the device, or create the topic of the name's first level with `tallymq topic create`.",
    "PERMISSION_DENIED": "Correct the device, or let its user publish to the name with `tallymq acl grant`.",
}
_OTHER_ACTION = "Correct the device. The log of the device's server has the full reason."


def refused_name_notices(cluster_view: Survey) -> Iterator[Notice]:
    """Yield a notice for each of the names that were refused last."""
    reported = [each for answer in cluster_view.responding for each in answer.report.refused_names]
    # A former leader still reports what it was told. Of its refusal and the new leader's, the later one stays.
    latest = {(each.user, each.name): each for each in sorted(reported, key=lambda each: each.time_ms)}
    refusals = sorted(latest.values(), key=lambda each: -each.time_ms)
    for number, each in enumerate(refusals[:NAMED_MAX], start=1):
        client = f"client {each.client_id!r}" + (f" of {each.user}" if each.user else "")
        message = f"MQTT {client} published to {each.name!r}, and got {each.error} at {time_text(each.time_ms)}."
        if number == NAMED_MAX < len(refusals):
            message += f" Others like it: {len(refusals) - NAMED_MAX:,}."
        yield "access", each.name, message, _ACTIONS.get(each.error, _OTHER_ACTION)
