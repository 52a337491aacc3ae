"""`tallymq doctor`: checks the setup of an application's database."""

from collections.abc import Sequence
from datetime import datetime

import click

from tallymq._base.settings import TIMEOUT_S_MAX
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.database_url import one_url, url_argument
from tallymq.cli.exits import Exit
from tallymq.cli.inbox import database
from tallymq.cli.printer import item_of, show
from tallymq.cli.values import valid_text


@click.command(
    cls=Command,
    examples=(
        "tallymq doctor postgresql://bank@localhost/bank",
        "tallymq doctor sqlite:///bank.db --group bank-a --strict -o json",
    ),
)
@url_argument
@click.option("--group", type=valid_text, default="", metavar="NAME", help="Only this producer group's rows.")
@click.option("--strict", is_flag=True, help="Exit with 8 for warnings too.")
@click.option("--advice", is_flag=True, help="Include advice in output for programs. Text always has it.")
@click.option("--backups", metavar="URL", help="Check that the rows of keep_sent reach back to the last backup there.")
@pass_run
def doctor(run: Run, urls: Sequence[str], group: str, strict: bool, advice: bool, backups: str | None) -> None:
    """Check a database for what would lose or hold up messages, and print each fix.

    It changes nothing and needs no server. Connect as the application does. It exits with 8 if it finds an error.
    Advice never changes the exit code. The URL may be in TALLYMQ_DATABASE_URL instead, which keeps its password out of
    the process list.
    """
    from tallymq.doctor import examine

    timeout_s = min(TIMEOUT_S_MAX, run.timeout_ms / 1000)
    last_backup = None if backups is None else _last_backup_time(backups)
    with database(one_url(urls)) as source:
        # A program may take any element of the list for a problem.
        advice = advice or not run.printer.for_programs
        findings = examine(source, group=group, timeout_s=timeout_s, advice=advice, last_backup=last_backup)
    problems = [each for each in findings if each.level != "advice"]
    if run.printer.for_programs:
        run.printer.list([*map(item_of, findings)], (), "No problems found.")
    else:
        if not problems:
            run.printer.list([], (), "No problems found.")
        for each in findings:
            run.printer.heading(f"{each.level} ({each.check}): {show(each.problem)}")
            run.printer.heading(f"  fix: {show(each.fix)}")
    if any(strict or each.level == "error" for each in problems):
        raise click.exceptions.Exit(Exit.DIFFERENT)


def _last_backup_time(url: str) -> datetime:
    from tallymq.admin.backups import backup_of, open_repository
    from tallymq.cli.backup import as_failure

    with as_failure():
        repository = open_repository(url)
        return backup_of(repository.read_manifest(repository.find("latest"))).time
