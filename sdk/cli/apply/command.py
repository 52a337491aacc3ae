"""`tallymq apply`: plan everything, show the plan, and run it."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import click

from tallymq._base.formats import counted
from tallymq.cli.apply import files
from tallymq.cli.apply.access import plan_tenants, plan_users
from tallymq.cli.apply.groups import plan_groups
from tallymq.cli.apply.plan import Plan, hint_of
from tallymq.cli.apply.topics import plan_topics
from tallymq.cli.command import Command, Run, confirm, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.progress import tracking
from tallymq.proto.refusals import Error


@click.command(
    cls=Command, examples=("tallymq apply shop.toml --dry-run", "tallymq apply shop.toml staging.toml --yes")
)
@click.argument("paths", type=click.Path(path_type=Path), nargs=-1, required=True, metavar="FILE...")
@click.option("--dry-run", is_flag=True, help="Only show the plan, and exit with 8 if the cluster differs.")
@click.option("--yes", is_flag=True, help="Also make the changes that can lose messages or access, without asking.")
@pass_run
def apply(run: Run, paths: Sequence[Path], dry_run: bool, yes: bool) -> None:
    """Set up tenants, groups, topics and users from files.

    The files are TOML, and later ones override earlier ones. Only the settings that they name are compared, but a named
    user's keys and grants are exact. No topic, group, user or tenant is deleted. The command can be repeated.
    """
    declared = files.read(paths)
    run.expect_cluster(declared.cluster)
    with _explaining_other_cluster():
        plan = _make_plan(run, declared)
    if not run.printer.for_programs:
        for line in plan.lines():
            run.printer.heading(line)
        run.printer.flush()
    done_count = 0
    try:
        if plan.refusals:
            raise Failure(Exit.REFUSED, f"The plan has {counted(len(plan.refusals), 'refusal')}.", definite=True)
        if plan.is_risky and not dry_run:
            confirm("Make the marked changes too?", yes=yes)
        with tracking(run.printer, "Applying the steps", () if dry_run else plan.steps) as steps:
            for step in steps:
                try:
                    step.run()
                except Failure as failure:
                    raise _stopped(failure, step.title, done_count, len(plan.steps)) from None
                done_count += 1
    finally:
        if run.printer.for_programs:
            run.printer.one({**plan.item(done_count), "dry_run": dry_run}, ())
    run.printer.say(_summary(plan, dry_run=dry_run))
    if plan.steps and dry_run:
        raise click.exceptions.Exit(Exit.DIFFERENT)


def _summary(plan: Plan, *, dry_run: bool) -> str:
    steps = counted(len(plan.steps), "step")
    counts = {"warning": len(plan.warnings), "note": sum(map(len, plan.notes.values()))}
    remarks = " and ".join(counted(count, noun) for noun, count in counts.items() if count)
    if plan.steps and dry_run:
        outcome = f"Cluster {plan.cluster} differs by {steps}. Nothing was changed."
    elif plan.steps:
        outcome = f"Applied {steps} to cluster {plan.cluster}."
    elif remarks:
        outcome = f"Nothing was changed in cluster {plan.cluster}."
    else:
        outcome = f"Cluster {plan.cluster} matches the files."
    return f"{outcome} The plan has {remarks}." if remarks else outcome


@contextmanager
def _explaining_other_cluster() -> Iterator[None]:
    """Replace the usual hint, to expect the other name, which would put one site's settings on another."""
    try:
        yield
    except Failure as failure:
        if failure.name == Error.OTHER_CLUSTER:
            failure.hint = "Check --context or --server, and the list of files: the last `cluster` in them counts."
            # A pipeline may retry an unavailable cluster, but no retry helps here.
            failure.exit = Exit.REFUSED
            failure.retryable = False
        raise


def _make_plan(run: Run, declared: files.Declared) -> Plan:
    plan = Plan(declared.cluster, declared.used_topics)
    # Each kind refers to the names of those before it.
    plan_topics(run, plan, declared.topics)
    plan_tenants(run, plan, declared.tenants)
    plan_groups(run, plan, declared.groups)
    plan_users(run, plan, declared.users)
    for lookalike in declared.lookalikes:
        plan.warn_if_new(lookalike)
    plan.steps.sort(key=lambda step: step.phase)
    return plan


def _stopped(failure: Failure, title: str, done_count: int, count: int) -> Failure:
    failure.message = f"{title}: {failure.message}"
    failure.hint = hint_of(failure)
    if done_count:
        failure.message += f" {done_count} of {count} steps are done. Once the cause is gone, a repeat does the rest."
        failure.exit = Exit.PARTLY_DONE
        failure.definite = False
    return failure
