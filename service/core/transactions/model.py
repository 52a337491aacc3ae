"""What a front passes to the core to open a check session, and the checks that it gets."""

from __future__ import annotations

from tallymq.proto.broker_logic.model import Check, SessionOptions

__all__ = ["Check", "SessionOptions"]
