"""Finds what in a database's setup would lose or hold up messages. It changes nothing.

`_examine` runs the checks, each of which reports a `_finding`. They cover the server (`_server`), the client's tables
(`_tables`), the driver's hooks (`_guard`), transactions of other databases (`_lineage`), and rows that wait in the
client's tables (`_backlog`) or in those that a relay drains (`_sources`). On PostgreSQL they also cover those tables'
`_sequences`, and what holds their `_vacuum` back. Two checks only give advice: on the locks of `_dead_clients`, and on
an `_inbox` that nothing prunes.
"""

from tallymq.doctor._examine import examine, examine_async
from tallymq.doctor._finding import Finding

__all__ = ["Finding", "examine", "examine_async"]
