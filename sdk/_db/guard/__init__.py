"""The guard."""

from tallymq._db.guard.guard import (
    Checked,
    Guard,
    Hooks,
    Observer,
    Run,
    call_for_effect,
    checking,
    current_guards,
    guard_of,
    noting,
)

__all__ = [
    "Checked",
    "Guard",
    "Hooks",
    "Observer",
    "Run",
    "call_for_effect",
    "checking",
    "current_guards",
    "guard_of",
    "noting",
]
