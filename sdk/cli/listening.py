"""Opens the port of a command's --listen-http."""

import socket
from contextlib import AbstractContextManager, nullcontext

import click

from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.exceptions import ConfigurationError


def listening(address: str) -> AbstractContextManager[socket.socket | None]:
    """Listen on the address, if one is given."""
    # The other commands start faster without asyncio.
    from tallymq._base.metrics_server import listen

    try:
        return listen(address) if address else nullcontext()
    except ConfigurationError as error:
        raise Failure(Exit.USAGE, error.message) from None
    except ValueError as error:
        raise click.UsageError(str(error)) from None
