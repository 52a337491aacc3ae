"""Refusals about consumer groups. Rows of the one table in `refusals`."""

from __future__ import annotations

from tallymq.proto.refusal import refusal as _refusal

RULES = (
    _refusal(
        "TXN-038 GROUP_DELETING FAILED_PRECONDITION",
        "The group was deleted, and what it left is being removed.",
        "Try again: it takes moments, and then the name is free.",
        retryable=True,
    ),
    _refusal(
        "TXN-039 TOO_MANY_POLICIES FAILED_PRECONDITION",
        "The group already has retry policies for 256 topics.",
        "Use another group for this topic, or leave out its retry policy so that the group's settings apply.",
    ),
)

FACE = (
    _refusal(
        "SERVICE-026 GROUP_IN_USE FAILED_PRECONDITION",
        "The group has consumers, so it was not deleted.",
        "Stop them first; `tallymq group show NAME` says how many there are.",
    ),
    _refusal(
        "SERVICE-027 UPGRADE_UNFINISHED UNIMPLEMENTED",
        "A node is, or may be, of a version that does not know this yet.",
        "Try again once all nodes run and are of one version (`tallymq node list`), or remove one that stays away.",
    ),
)
