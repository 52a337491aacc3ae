"""Prints the warnings about values that are almost certainly mistakes."""

from collections.abc import Mapping
from typing import Any

from tallymq._base.formats import plain_text
from tallymq._shared.slips import slips_of
from tallymq.admin import Quotas
from tallymq.cli.printer import Printer


def warn_of_slips(printer: Printer, subject: str, settings: Mapping[str, Any], usage: Quotas | None = None) -> None:
    """Print the warnings of `slips_of` on stderr."""
    for warning in slips_of(subject, settings, usage):
        printer.say(plain_text(f"Warning: {warning}"))
