"""The command line for operators and developers: `tallymq`.

Only `main` is public.

A command calls the broker through `tally.admin`, which `admin` runs, and prints through `printer`. Every error becomes
a `Failure` (`failure`), with an exit code from `exits`. Heavy imports happen only after `main` has installed its Ctrl-C
handler (`interruption`). `program` is the root command.

Each noun is a module. Its helpers follow it in parentheses.

- Messages: `topic` (`topic_purge`), `group` (`group_options`, `group_reset`), `message` (`publish`, `consume`, `tail`,
  `delayed`, `trace`, `record`), `dead_letter` and `transaction` (`transaction_batches`).
- The application's database: `migrate`, `doctor`, `inbox`, `reconcile` and `saga`.
- Programs that keep running: `worker` (`loading`), `relay` and `sink`. `listening` opens their HTTP port.
- The cluster: `cluster` (`cluster_init`, `machines`), `node` (`node_changes`, `node_folder`), `shard` (`scaling`),
  `operation`, `connection`, `backup` and `mirror`.
- Security: `auth`, `user`, `acl`, `tenant`, `audit` and `certs` (`authority`).
- Topics, groups and users from files: `apply`.
- Other protocols: `mqtt` and `webhook`.
- Sizing: `bench`, and `capacity` for `tallymq plan`.
- The command line itself: `context` (`context_file`), `completion` and `explain`.

The commands share `command` for global options and confirmation, `values` for parsing, `plan` for the steps that are
shown before a confirmation, and `progress`.
"""

from tallymq._base.process_one import defer_sigterm, restore_sigterm
from tallymq.cli.interruption import given_back, taken

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import NoReturn

__all__ = ["main"]


def main(arguments: "Sequence[str] | None" = None) -> "NoReturn":  # noqa: UP037 - for `inspect.signature`
    """Run the program and exit with its code. `arguments` default to the command line."""
    taken()
    defer_sigterm()
    try:
        from tallymq.cli.program import main as run

        run(arguments)
    finally:
        given_back()
        restore_sigterm()
