"""What a front passes to the core to produce messages, and what it gets back."""

from __future__ import annotations

from tallymq.proto.broker_logic.model import Accepted, EncodedBatch, Frame, HalfFrame, Handle

__all__ = ["Accepted", "EncodedBatch", "Frame", "HalfFrame", "Handle"]
