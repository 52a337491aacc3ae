"""`tallymq cluster rebalance`: shows the plan, asks, and carries it out.

Each step states its result and not a difference, and a run keeps no state. So a run can end anywhere, and the next one
plans from what it finds.
"""

import time
from dataclasses import replace

import click

from tallymq._base.formats import plain_text
from tallymq._shared.cluster.uneven_load import FIXED_SENDERS
from tallymq._shared.cluster.zones import zone_warnings
from tallymq.cli.command import Command, Run, confirm, dry_run_option, pass_run, yes_option
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure, after_change
from tallymq.cli.plan import NOTHING
from tallymq.cli.printer import Column, Item, Printer
from tallymq.cli.rebalance.leaders import place_leaders
from tallymq.cli.rebalance.model import ClusterLoad
from tallymq.cli.rebalance.planner import GOAL, Plan, limitations, make_plan
from tallymq.cli.rebalance.reading import POLL_S, read_load, read_placement

RESUME_HINT = "The finished steps remain. Run `tallymq cluster rebalance` again to continue."
TRANSFER_ROUNDS_MAX = 10
GROWTH_TIMEOUT_S_MIN = 60.0
"""Adding shards or queues waits for dozens of shards, on nodes that may be saturated."""
SHARE_COLUMNS = (
    Column("NODE", "node"),
    Column("SHARE BEFORE", "share_before", "{:.0%}".format, right=True),
    Column("SHARE AFTER", "share_after", "{:.0%}".format, right=True),
)


@click.command(cls=Command, examples=("tallymq cluster rebalance --dry-run", "tallymq cluster rebalance --yes"))
@dry_run_option
@yes_option
@pass_run
def rebalance(run: Run, dry_run: bool, yes: bool) -> None:
    """Share the present traffic evenly among the nodes.

    Places leaders by their traffic, gives queues to busy topics without keys, and adds shards for those queues. Run it
    under the usual load, after the last node has joined or left. It is safe to interrupt, but added shards and queues
    cannot be removed: read the plan first.
    """
    _require_no_operation(run)
    plan = make_plan(read_load(run))
    warnings = [f"Warning: {each.message} {each.action}" for each in zone_warnings(run.reader.survey())]
    if dry_run or plan.is_empty:
        _print_plan(run.printer, plan, warnings)
        return
    _print_plan(Printer("table", out=run.printer.err), plan, warnings)
    confirm("Rebalance?", yes=yes, warning="Shards and queues cannot be removed again.")
    try:
        with after_change(RESUME_HINT):
            done = _carry_out(run, plan)
    except KeyboardInterrupt:
        run.printer.say(RESUME_HINT)
        raise
    if run.printer.for_programs:
        _print_plan(run.printer, done, warnings)
    else:
        _print_outcome(run.printer, plan.after, done.after)


def _require_no_operation(run: Run) -> None:
    for operation in run.reader.list_operations(limit=1):
        if not operation.has_ended:
            message = f"Operation {operation.operation} is still changing the cluster's nodes."
            hint = f"Run this again after `tallymq operation wait {operation.operation}`."
            raise Failure(Exit.REFUSED, message, hint=hint, definite=True, retryable=True)


def _carry_out(run: Run, plan: Plan) -> Plan:
    """Add the confirmed shards and queues, and place the leaders. Return what was done."""
    cluster = plan.after
    timeout_s = max(run.timeout_ms / 1_000, GROWTH_TIMEOUT_S_MIN)
    if len(cluster.shards) > len(plan.before.shards):
        run.printer.say(f"Growing to {len(cluster.shards)} shards.")
        run.writer.resize_cluster(shard_count=len(cluster.shards), timeout_s=timeout_s)
    for _, topic in plan.grown_topics:
        # This waits for elections: a shard without a leader would get no queue.
        read_placement(run)
        run.printer.say(f"Growing topic {topic.name} to {len(topic.queue_shards)} queues.")
        grown = run.writer.update_topic(topic.name, queues=len(topic.queue_shards), timeout_s=timeout_s)
        cluster = cluster.with_queues(topic.name, grown.queue_shards)
    return Plan(plan.before, _transfer_leaders(run, cluster))


def _transfer_leaders(run: Run, expected: ClusterLoad) -> ClusterLoad:
    """Place the leaders, and return the cluster as it is then.

    They are planned anew, because the cluster chose the new shards' nodes, and its balancer may act in between.
    """
    problem = Failure(Exit.FAILURE, "The leaders keep moving.", hint="See `tallymq cluster health`.", retryable=True)
    for _ in range(TRANSFER_ROUNDS_MAX):
        found = read_placement(run)
        cluster = replace(expected, nodes=found.nodes, shards=found.shards, drained=found.drained)
        transfers = place_leaders(cluster, GOAL)
        if not transfers:
            return cluster
        try:
            for number, node in transfers.items():
                run.printer.say(f"Transferring shard {number} to {node}.")
                run.writer.transfer_shard(number, node)
        except Failure as failure:
            if not failure.retryable:
                raise
            problem = failure
        time.sleep(POLL_S)
    raise problem


def _steps(plan: Plan) -> list[Item]:
    steps: list[Item] = []
    shards = len(plan.after.shards)
    if shards > len(plan.before.shards):
        text = f"The cluster grows from {len(plan.before.shards)} to {shards} shards."
        steps.append({"kind": "add_shards", "shards": shards, "text": text})
    for old, new in plan.grown_topics:
        queues = len(new.queue_shards)
        text = f"Topic {new.name} grows from {len(old.queue_shards)} to {queues} queues."
        steps.append({"kind": "add_queues", "topic": new.name, "queues": queues, "text": text})
    for number, node in plan.transfers.items():
        text = f"Leadership of shard {number} is transferred from {plan.before.shards[number].leader} to {node}."
        steps.append({"kind": "transfer", "shard": number, "node": node, "text": text})
    return steps


def _print_outcome(printer: Printer, planned: ClusterLoad, reached: ClusterLoad) -> None:
    """Print what the plan could not know, since the cluster chose the new shards' nodes."""
    printer.heading("Done.")
    if reached.topics:
        printer.heading(f"The busiest node's share is now an estimated {max(reached.shares.values()):.0%}.")
    shown = set(limitations(planned))
    for note in limitations(reached):
        if note not in shown:
            printer.heading(note)


def _print_plan(printer: Printer, plan: Plan, warnings: list[str]) -> None:
    steps = _steps(plan)
    notes = [*warnings, *limitations(plan.after)]
    if plan.grown_topics:
        names = ", ".join(topic.name for _, topic in plan.grown_topics)
        notes.append(f"A sample of the messages of {names} shows no key. A key that it has missed may change queues.")
        notes.append(f"The shares assume that senders use the added queues. {FIXED_SENDERS}")
    nodes: list[Item] = [
        {"node": node, "share_before": round(plan.before.shares.get(node, 0.0), 3), "share_after": round(share, 3)}
        for node, share in plan.after.shares.items()
    ]
    if printer.for_programs:
        printer.one({"steps": steps, "nodes": nodes, "notes": notes}, ())
        return
    for line in [f"{number}. {step['text']}" for number, step in enumerate(steps, 1)] or [NOTHING]:
        printer.heading(line)
    if plan.after.topics:
        printer.section(nodes, SHARE_COLUMNS)
    for note in notes:
        printer.heading(f"\n{plain_text(note)}")
