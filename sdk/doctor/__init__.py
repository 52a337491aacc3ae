"""Finds what in a database's setup would lose or hold up messages. It changes nothing."""

from tallymq.doctor._examine import examine, examine_async
from tallymq.doctor._finding import Finding

__all__ = ["Finding", "examine", "examine_async"]
