"""Deletes the MQTT state that is no longer needed."""

from tallymq.txn.model import jumps
from tallymq.txn.model.commands import SweepMqtt
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.keys import end_of
from tallymq.txn.model.outcomes import Done
from tallymq.txn.mqtt import layout, retained, sessions


def sweep(draft: Draft, command: SweepMqtt) -> Done:
    """Delete published wills, what has expired, and the retained messages of a deleted topic."""
    for will_key in command.wills:
        sessions.remove_will(draft, will_key)
    for expired in layout.due(draft, layout.EXPIRIES, jumps.certain_ms(draft, draft.stamped_ms), command.limit):
        if expired.startswith(layout.SESSIONS):
            sessions.remove(draft, expired)
        else:
            retained.remove(draft, expired)
    prefix = layout.key(layout.RETAINED, command.topic_id)
    for place, _ in draft.range(prefix, end_of(prefix), command.limit, layout.Retained):
        retained.remove(draft, place)
    return Done()
