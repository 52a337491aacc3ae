"""What this version breaks on purpose. Each break names a part of its step under "Upgrading" in the changelog."""

from typing import NamedTuple

from tests.support.paths import ROOT


class FailingProgram(NamedTuple):
    test: str
    """The last release's test that runs the program."""
    error: str
    """A part of what the program prints."""
    step: str


PROGRAMS: list[FailingProgram] = []

_AWAITED = "counts as a coroutine function for frameworks"
_LISTENER_RULE = "remove `listener_rule`"
_REFUND = "Remove `refund_expired`"
_SHIPMENTS = "`EnableShipments` is gone"
SURFACE = {
    "http POST /v1/topics/*/groups/*/receive query $.refund_expired": _REFUND,
    "http POST /v1/topics/*/groups/*/receive/binary query $.refund_expired": _REFUND,
    "protobuf tallymq.v1.Messaging EnableShipments": _SHIPMENTS,
    "protobuf tallymq.v1.ReceiveRequest 12": _REFUND,
    "python tallymq.AsyncTally()": _LISTENER_RULE,
    "python tallymq.Tally()": _LISTENER_RULE,
    "python tallymq.AsyncReceivedMessage.*": _AWAITED,
    "python tallymq.AsyncSaga.start": _AWAITED,
    "python tallymq.AsyncTally.publish": _AWAITED,
    "python tallymq.admin.AsyncAdmin.*": _AWAITED,
}
"""The step for each fact of the last release's surface that has changed.

A `*` stands for one name. It covers no signature, and nothing that is gone.
"""

PROTOBUF = {
    'Previously present field "12" with name "refund_expired" on message "ReceiveRequest" was deleted.': _REFUND,
    'Previously present message "EnableShipmentsReply" was deleted from file.': _SHIPMENTS,
    'Previously present message "EnableShipmentsRequest" was deleted from file.': _SHIPMENTS,
    'Previously present RPC "EnableShipments" on service "Messaging" was deleted.': _SHIPMENTS,
}
"""The step for each line that `buf breaking` prints."""
REMOVED_PARAMETERS = ("&refund_expired=true",)
"""The parts of recorded requests that `SURFACE` lists as gone. The replies to the rest are still compared."""

GO = {
    "RefuseRenamed": "remove `RefuseRenamed`",
    "ReserveConnection": "`ReserveConnection`",
    "RefundExpired": _REFUND,
    "EnableShipments": _SHIPMENTS,
}
"""The step for each removed name of the Go library. A name also covers the generated ones that contain it."""

_JAVA_RENAME = "remove `refuseRenamed` and `tallymq.refuse-renamed`"
JAVA = {"tallymq.TallyClient$Builder.refuseRenamed(boolean):METHOD_REMOVED": _JAVA_RENAME}
"""The step for each incompatible change that japicmp reports."""

SPRING_SETTINGS = {"tallymq.refuse-renamed": _JAVA_RENAME}
"""The step for each removed setting of the starter."""

NODE_OPTIONS = {"refuseRenamed": "Node.js: remove `refuseRenamed`"}
"""The step for each removed option of the Node.js package."""


def current_name(name: str) -> str:
    """Return the name that a fact of the last release has today."""
    for parameter in REMOVED_PARAMETERS:
        name = name.replace(parameter, "")
    return name


def rule_for(name: str, *, is_gone: bool) -> str:
    """Return the key that `SURFACE` needs for a changed fact."""
    owner, _, member = name.rpartition(".")
    return f"{owner}.*" if f"{owner}.*" in SURFACE and member.isidentifier() and not is_gone else name


def upgrading_steps() -> str:
    """Return the newest version's section "Upgrading", on one line."""
    newest = (ROOT / "CHANGELOG.md").read_text("utf-8").split("\n## ")[1]
    section = newest.partition("\n### Upgrading\n")[2].partition("\n### ")[0]
    return " ".join(section.split())
