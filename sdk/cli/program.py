"""The root command, and the place where every failure becomes a message and an exit code."""

import io
import os
import sys
from collections.abc import Sequence
from itertools import pairwise
from typing import NoReturn

import click
from click.shell_completion import shell_complete

from tallymq.cli import node_changes, scaling  # noqa: F401 - they add commands to `node` and `shard`
from tallymq.cli.acl import acl
from tallymq.cli.apply.command import apply
from tallymq.cli.audit import audit
from tallymq.cli.auth import auth
from tallymq.cli.backup import backup
from tallymq.cli.bench.command import bench
from tallymq.cli.capacity.command import plan
from tallymq.cli.certs import certs
from tallymq.cli.cluster import cluster
from tallymq.cli.cluster_init import cluster_init
from tallymq.cli.command import Group, Run, global_options
from tallymq.cli.completion import COMPLETE_VARIABLE, completion
from tallymq.cli.connection import connection
from tallymq.cli.context import context
from tallymq.cli.dead_letter import dead_letter
from tallymq.cli.doctor import doctor
from tallymq.cli.exits import Exit
from tallymq.cli.explain import explain
from tallymq.cli.failure import Failure, PartlyDone, failure_of_error
from tallymq.cli.group import group
from tallymq.cli.inbox import inbox
from tallymq.cli.interruption import given_back, ignored_at_the_end
from tallymq.cli.message import message
from tallymq.cli.migrate import migrate
from tallymq.cli.mirror import mirror
from tallymq.cli.mqtt import mqtt
from tallymq.cli.node import node
from tallymq.cli.operation import operation
from tallymq.cli.printer import Printer
from tallymq.cli.reconcile import reconcile
from tallymq.cli.relay import relay
from tallymq.cli.saga import saga
from tallymq.cli.shard import shard
from tallymq.cli.sink import sink
from tallymq.cli.tenant import tenant, user_defaults, user_quota
from tallymq.cli.topic import topic
from tallymq.cli.transaction import transaction
from tallymq.cli.user import user
from tallymq.cli.webhook import webhook
from tallymq.cli.worker import worker
from tallymq.exceptions import TallyError

PROGRAM = "tallymq"

NOUNS_BY_TASK = {
    "Topics and messages": (topic, message, group, dead_letter, transaction, apply),
    "Your application and its database": (migrate, doctor, worker, relay, sink, saga, inbox, reconcile),
    "The cluster": (cluster, node, shard, operation, connection, backup, mirror),
    "Security": (auth, user, acl, tenant, audit, certs),
    "Other protocols": (webhook, mqtt),
    "Sizing": (plan, bench),
    "The command line itself": (context, explain, completion),
}
"""In the order of the help and the manual: the everyday ones first."""
NOUNS = tuple(noun for nouns in NOUNS_BY_TASK.values() for noun in nouns)


class _Program(Group):
    """The root command, whose help lists the nouns by task, and before the options."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the nouns, and then the global options."""
        # One width for all sections, so that their summaries line up.
        width = max(map(len, self.commands))
        for task, nouns in NOUNS_BY_TASK.items():
            with formatter.section(task):
                formatter.write_dl([(f"{noun.name:{width}}", noun.get_short_help_str()) for noun in nouns])
        click.Command.format_options(self, ctx, formatter)


root = _Program(
    name=PROGRAM,
    commands=NOUNS,
    params=list(global_options(hidden=False)),
    help="Operate TallyMQ: topics, messages, transactions, groups and the cluster.\n\n"
    "Data goes to stdout, everything else to stderr. Exit codes: 0 done, 1 failure, 2 usage, 3 not found, 4 refused, "
    "5 unavailable, 6 not allowed, 7 partly done, 8 differences found, 130 interrupted.",
    examples=(
        "tallymq topic create greetings --queues 8",
        "tallymq message publish greetings 'hello'",
        "tallymq transaction list --in-doubt --older 10m",
        "tallymq --server a:7070,b:7070 cluster status -o json",
        "tallymq --server a:7070,b:7070 cluster health",
    ),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
click.version_option(package_name=PROGRAM, message="%(package)s %(version)s", help="Show the version.")(root)
cluster.add_command(cluster_init)
user.add_command(user_quota)
user.add_command(user_defaults)


def main(arguments: Sequence[str] | None = None) -> NoReturn:
    """Run the program and exit with its code."""
    words = list(sys.argv[1:] if arguments is None else arguments)
    if instruction := os.environ.get(COMPLETE_VARIABLE):
        sys.exit(shell_complete(root, {}, PROGRAM, COMPLETE_VARIABLE, instruction))
    _make_printable()
    # After all imports, because exit handlers run in reverse order of registration.
    ignored_at_the_end()
    run = Run()
    try:
        code = run_command(run, words)
        sys.stdout.flush()
    except BrokenPipeError:
        # The reader has closed the pipe (`| head`). Python must not fail on it again at exit.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        code = Exit.OK
    finally:
        run.close()
    sys.exit(int(code))


def _make_printable() -> None:
    # Escape characters that the terminal cannot show instead of failing.
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="backslashreplace")


def run_command(run: Run, words: list[str]) -> Exit:
    """Run one command line, print any error, and return the exit code."""
    try:
        # From here on, the message for Ctrl-C depends on how far the command got.
        given_back()
        with root.make_context(PROGRAM, words, obj=run) as ctx:
            root.invoke(ctx)
    except click.exceptions.Exit as done:
        return Exit(done.exit_code)
    except PartlyDone as partly:
        run.printer.say(partly.message)
        return partly.exit
    except (Failure, TallyError) as error:
        failure = error if isinstance(error, Failure) else failure_of_error(error)
        if run.repeat_hint and failure.retryable and (failure.definite is False or failure.exit is Exit.PARTLY_DONE):
            failure.retryable, failure.hint = False, run.repeat_hint
        run.printer.failure(failure)
        return failure.exit
    except click.ClickException as error:
        code = Exit.USAGE if isinstance(error, click.UsageError) else Exit.FAILURE
        if _is_for_programs(run, words):
            Printer("json").failure(Failure(code, error.format_message(), definite=True))
        else:
            error.show()
        return code
    except KeyboardInterrupt, click.Abort:
        run.printer.say("Interrupted; it may have happened." if run.changing else "Interrupted.")
        return Exit.INTERRUPTED
    return Exit.OK


def _is_for_programs(run: Run, words: list[str]) -> bool:
    """Return whether JSON output is wanted, even if the command line failed to parse."""
    given = run.settings.get("output") or os.environ.get("TALLYMQ_OUTPUT", "")
    pairs = {("-o", "json"), ("--output", "json")} & set(pairwise(words))
    return given == "json" or bool(pairs) or not {"-ojson", "--output=json"}.isdisjoint(words)
