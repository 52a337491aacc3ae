"""Which rules all members of a shard know, once it was found out: kept, so that who is away later holds nobody up.

Rule 17: the version is raised by an entry and never goes back. Whoever comes to the shard afterwards, and does not know
that version, stops at that entry, as at any that it does not know. A command that lets the cluster have more than five
nodes raises it itself (`node.take_place`).
"""

from __future__ import annotations

from tallymq.txn.model import keys
from tallymq.txn.model.commands import RaiseRules
from tallymq.txn.model.draft import Draft
from tallymq.txn.model.outcomes import Done
from tallymq.txn.model.state import RulesState


def raise_rules(draft: Draft, command: RaiseRules) -> Done:
    """Keep the version, unless a later one is kept."""
    if command.version > known(draft):
        draft.put(keys.RULES, RulesState(command.version))
    return Done()


def known(draft: Draft) -> int:
    """Return the rules version that every member is known to know; 0: nobody has found out."""
    state = draft.get(keys.RULES, RulesState)
    return 0 if state is None else state.version
