"""Submits frames to a `Broker` as a Produce stream does."""

import asyncio

from tallymq.service.core.errors import Refused


def outcome_of(submit, *arguments):
    """Call one of the broker's `submit_*` now. Return a future for its outcome, its Refused, or None if it declines."""
    outcome = asyncio.get_running_loop().create_future()

    def finish(_):
        try:
            found = submitted.result()
        except Refused as refused:
            found = refused
        if not outcome.cancelled():
            outcome.set_result(found)

    try:
        submitted = submit(*arguments)
    except Refused as refused:
        outcome.set_result(refused)
        return outcome
    if submitted is None:
        outcome.set_result(None)
    else:
        submitted.when_done(finish)
    return outcome
