"""Run each benchmark on three nodes, followed by the baseline with the same load."""

import argparse
import json
import shutil
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import asdict, dataclass, field, fields, replace
from functools import partial
from pathlib import Path

from rich.console import Console

from benchmarks import neighbours
from benchmarks.access import offer_access
from benchmarks.baseline.run import run_baseline
from benchmarks.compiled import build_go
from benchmarks.library import jetstream, messages, rocketmq
from benchmarks.measure import OTHERS_CORES_MAX, Figures, generator, limit_s, medians, module, run_load
from benchmarks.sampling import Sample, Used
from benchmarks.transfers.banks import Banks
from benchmarks.transfers.job import Job
from benchmarks.works import SHARDS, Work
from tallymq.cli.bench.load.offer import Offer
from tests.support.needs import missing_postgres
from tests.support.nodes import Cluster
from tests.support.servers import Postgres

NODES = 3
FILL_RECORDS = 1024
FILL_IN_FLIGHT = 6
FILL_S_MAX = 600.0
FILL_AT_ONCE = 100_000
"""The records per fill step, which bounds the surplus if a leader change forces a retry."""
ATTEMPTS_MAX = 3
"""The attempts per run. A leader change ends a run and invalidates its results."""
BALANCE_MS = 2_000
"""Frozen nodes lose leadership. Rebalance faster than the default half minute, since each run waits for it."""
SETTLE_S = 3.0
"""The delay after startup before nodes count as idle."""
LONE_KINDS = ("lone", "lone-half")
LIBRARY_KINDS = ("go-transactions", "go-pipelined", "go-pipelined-consumed", "go-publish")
SDK_KINDS = ("transfers", "go-transfers", "callers", "handler", *LONE_KINDS, *LIBRARY_KINDS)
"""The kinds of work that stand for applications. Their topics get the default placement; all others are spread."""
GO_FLAGS = {
    "unary": [],
    "simple": ["-simple", "any"],
    "simple-once": ["-simple", "any", "-request-ids"],
    "at-leader": ["-simple", "leader"],
    "forwarded": ["-simple", "follower"],
}
"""The kinds of work that the generator in Go offers, with its flags for each."""
RIVALS = {"jetstream": jetstream.rival, "rocketmq": rocketmq.rival}


@dataclass(frozen=True)
class Repeat:
    """One run of TallyMQ, and the baseline run that followed it, if any."""

    product: Figures
    baseline: Figures | None = None

    @property
    def is_disturbed(self) -> bool:
        """Whether other processes used too much CPU during either run."""
        return max(self.product.others_cores, (self.baseline or self.product).others_cores) > OTHERS_CORES_MAX

    def to_json(self) -> dict[str, object]:
        """Return the saved form of a discarded repeat."""
        return {"product": self.product.to_json(), "baseline": self.baseline and self.baseline.to_json()}


@dataclass
class Row:
    """The results of one benchmark. `facts` holds figures in addition to the standard ones, or instead of them."""

    work: Work
    repeats: list[Figures] = field(default_factory=list)
    baseline: list[Figures] = field(default_factory=list)
    left_out: list[Repeat] = field(default_factory=list)
    """Disturbed repeats that were replaced by others."""
    failed_runs: list[str] = field(default_factory=list)
    """The errors of failed runs that did not end the benchmark. An error that did is in `failure`."""
    facts: dict[str, float] = field(default_factory=dict)
    failure: str = ""
    """Why the benchmark was abandoned, for example because leader changes invalidated its runs."""

    @property
    def figures(self) -> Figures | None:
        """Medians of the repeats, where there are any."""
        return medians(self.repeats) if self.repeats else None

    @property
    def ratios(self) -> list[float]:
        """Each repeat's rate divided by its baseline's rate, for the pairs in which neither run was disturbed."""
        return [
            one.operations_per_s / bare.operations_per_s
            for one, bare in zip(self.repeats, self.baseline, strict=False)
            if max(one.others_cores, bare.others_cores) <= OTHERS_CORES_MAX
        ]

    @property
    def ratio(self) -> float:
        """The median ratio, or 0 if there is none."""
        return round(statistics.median(self.ratios), 3) if self.ratios else 0.0

    def to_json(self) -> dict[str, object]:
        """Return the saved form: the medians and each run."""
        figures = self.figures
        return {
            **(figures.to_json() if figures else {}),
            "key": self.work.key,
            "name": self.work.name,
            "facts": self.facts,
            "failure": self.failure,
            "failed_runs": self.failed_runs,
            "ratio_to_baseline": self.ratio,
            "work": asdict(self.work),
            "repeats": [one.to_json() for one in self.repeats],
            "baseline": [one.to_json() for one in self.baseline],
            "left_out": [one.to_json() for one in self.left_out],
        }


def add_library_facts(row: Row) -> None:
    """Add the figures of the Go library's rows that the table has no column for."""
    product = medians(row.repeats)
    row.facts |= {**product.details, "nodes CPU us": round(sum(product.cpu_us_servers), 1)}
    if row.baseline:
        rival = medians(row.baseline)
        row.facts["rate / rival"] = round(product.operations_per_s / rival.operations_per_s, 2)
        row.facts |= {f"rival: {name}": value for name, value in rival.details.items()}


@contextmanager
def standing_still(cluster: Cluster) -> Iterator[None]:
    """Freeze the nodes, so that their background work after a load does not slow the baseline."""
    try:
        for node in cluster.nodes:
            node.freeze()
        yield
    finally:
        for node in cluster.nodes:
            node.thaw()
        cluster.wait_balanced()


class Runs:
    """The benchmarks of one invocation. Those that need the same configuration run in turn on one cluster."""

    def __init__(self, folder: Path, options: argparse.Namespace, console: Console) -> None:
        self.folder = folder
        self.options = options
        self.console = console
        self._topics = 0
        self._banks: Banks | None = None
        self._servers = ExitStack()
        self._failed_runs: list[str] = []
        self._done: dict[str, Row] = {}
        self._kinds: dict[str, Callable[[Cluster, Work], Row]] = {
            "consume": self._filled,
            "handler": self._filled,
            "transfers": self._transfers,
            "go-transfers": self._go_transfers,
            "idle": self._idle,
            "forwarded": self._forwarded,
        }

    def rows(self, works: Sequence[Work]) -> Iterator[Row]:
        """Yield each row as it is measured, grouped by cluster configuration."""
        own_cluster = {"start": self._start, "neighbour": self._neighbour}
        own_cluster |= dict.fromkeys(LIBRARY_KINDS, self._library)
        alone = [work for work in works if work.kind in own_cluster or work.is_compared]
        shared = [work for work in works if work not in alone]
        for tls, shards, light in dict.fromkeys((work.tls, work.shards, work.light) for work in shared):
            with self._cluster(tls, shards) as cluster, self._servers:
                for work in shared:
                    if (work.tls, work.shards, work.light) == (tls, shards, light):
                        yield self._tried(work, partial(self._kinds.get(work.kind, self._repeated), cluster))
        for work in alone:
            yield self._tried(work, own_cluster.get(work.kind, self._compared))

    def _tried(self, work: Work, measure: Callable[[Work], Row]) -> Row:
        """Measure one row, recording a failure instead of raising it."""
        self.console.print(f"{work.name} ...")
        self._failed_runs = []
        try:
            row = self._done[work.key] = measure(work)
        except (RuntimeError, TimeoutError) as error:
            self.console.print(f"{work.name}: {error}")
            row = Row(work, failure=str(error))
        row.failed_runs = self._failed_runs
        return row

    @contextmanager
    def _cluster(
        self, tls: bool = True, shards: int = SHARDS, nodes: int = NODES, operator: str = ""
    ) -> Iterator[Cluster]:
        folder = self.folder / f"cluster-{tls}-{shards}"
        try:
            settings = {"shards": shards, "balance_interval_ms": BALANCE_MS}
            with Cluster.create(folder, nodes, settings, tls=tls, operator=operator) as cluster:
                for node in cluster.nodes:
                    node.spreads_queues = False
                cluster.start()
                cluster.wait_balanced()
                yield cluster
        finally:
            shutil.rmtree(folder, ignore_errors=True)

    def _neighbour(self, work: Work) -> Row:
        runs = []
        for number in range(self.options.repeats):
            runs.append(
                neighbours.measure(self.folder / f"neighbour-{number}", self.options.seconds, self.options.warm_up_s)
            )
            shutil.rmtree(self.folder / f"neighbour-{number}")
        return Row(work, facts={name: statistics.median([each[name] for each in runs]) for name in runs[0]})

    def _topic(self, cluster: Cluster, work: Work) -> str:
        self._topics += 1
        topic = f"bench-{self._topics}-{work.key}"
        cluster.create_topic(topic, work.queues or self.options.queues, spread=work.kind not in SDK_KINDS)
        return topic

    def _repeated(self, cluster: Cluster, work: Work) -> Row:
        row = Row(work)
        if work.half_of:
            whole = self._done.get(work.half_of)
            most = medians(whole.repeats) if whole else self._medians(work, partial(self._load, cluster, work))
            row.facts["closed_loop_per_s"] = most.operations_per_s
            row.work = replace(work, rate=most.operations_per_s / work.records / 2)
        self._repeat(row, partial(self._once, cluster, row.work, ""))
        if work.kind in LONE_KINDS:
            row.facts["nodes CPU us"] = round(statistics.median(sum(one.cpu_us_servers) for one in row.repeats))
        return row

    def _forwarded(self, cluster: Cluster, work: Work) -> Row:
        """Measure calls through a follower, each run right after one at the leader, and report the added latency."""
        row, direct_ms = Row(work), dict[int, float]()

        def once() -> Repeat:
            direct = self._load(cluster, replace(work, kind="at-leader"))
            forwarded = self._load(cluster, work)
            direct_ms[id(forwarded)] = direct.p50_seen_ms
            return Repeat(forwarded)

        self._repeat(row, once)
        # A transaction is two calls.
        added_ms = [(one.p50_seen_ms - direct_ms[id(one)]) / 2 for one in row.repeats]
        row.facts["p50 at the leader, ms"] = statistics.median([direct_ms[id(one)] for one in row.repeats])
        row.facts["p50 added per forwarded call, ms"] = round(statistics.median(added_ms), 2)
        return row

    def _transfers(self, cluster: Cluster, work: Work) -> Row:
        """Measure transfers between two databases.

        Each run is followed by two through a polled table, whose receiver commits each message, and then groups.
        """
        row, options, banks = Row(work), self.options, self._open_banks()
        measured = Job(banks.source, banks.target, banks.pid, work.shape, options.seconds, options.warm_up_s)
        polled, grouped = (replace(measured, shape=replace(work.shape, batch=batch)) for batch in (0, 100))
        in_groups: list[Figures] = []
        run = partial(self._run_transfers, cluster)

        def once() -> Repeat:
            job = self._through(cluster, work, measured)
            if options.no_baseline:
                return Repeat(run(work.name, job))
            repeat = Repeat(run(work.name, job), run("  outbox table", polled))
            in_groups.append(run("  outbox table, grouped", grouped))
            return repeat

        self._repeat(row, once)
        product = medians(row.repeats)
        row.facts |= {**product.details, "nodes CPU us": round(sum(product.cpu_us_servers))}
        if row.baseline:
            bare = medians(row.baseline)
            row.facts["rate / outbox"] = round(product.operations_per_s / bare.operations_per_s, 2)
            row.facts["sender's p50 / outbox"] = round(product.p50_seen_ms / bare.p50_seen_ms, 1)
            row.facts["outbox, to handler p50 ms"] = bare.details["to handler p50 ms"]
            row.facts["grouped outbox, transfers/s"] = round(medians(in_groups).operations_per_s)
            row.facts["grouped outbox, sender's p50 ms"] = round(medians(in_groups).p50_seen_ms, 1)
        return row

    def _go_transfers(self, cluster: Cluster, work: Work) -> Row:
        """Measure transfers through the Go library. Each run is followed by the same job in Python."""
        row, options, banks = Row(work), self.options, self._open_banks()
        in_python = Job(banks.source, banks.target, banks.pid, work.shape, options.seconds, options.warm_up_s)
        in_go = replace(in_python, go_program=str(build_go("library/load", options.build)))

        def run(name: str, job: Job) -> Figures:
            return self._run_transfers(cluster, name, self._through(cluster, work, job))

        def once() -> Repeat:
            product = run(work.name, in_go)
            return Repeat(product, None if options.no_baseline else run("  Python's half messages", in_python))

        self._repeat(row, once)
        add_library_facts(row)
        return row

    def _through(self, cluster: Cluster, work: Work, job: Job) -> Job:
        """Return a job whose transfers go through a new topic of the cluster."""
        return replace(
            job, url=cluster.url, topic=self._topic(cluster, work), metrics_url=messages.metrics_url(cluster)
        )

    def _run_transfers(self, cluster: Cluster, name: str, job: Job) -> Figures:
        self._open_banks().reset()
        sender = module("benchmarks.transfers.sender")
        return run_load(name, sender, cluster.processes(), limit_s(job.seconds), job.line)

    def _library(self, work: Work) -> Row:
        """Measure messages through the Go library on new nodes. Each run is followed by one of the work's rival."""
        row, options = Row(work), self.options
        has_rival = work.rival and not options.no_baseline
        rival = RIVALS[work.rival](work, self.folder, options) if has_rival else nullcontext()
        with rival as run_rival, self._cluster(nodes=work.nodes) as cluster:

            def once() -> Repeat:
                product = messages.measure(cluster, work, self._topic(cluster, work), options)
                if run_rival is None:
                    return Repeat(product)
                with standing_still(cluster):
                    return Repeat(product, run_rival())

            self._repeat(row, once)
        add_library_facts(row)
        return row

    def _open_banks(self) -> Banks:
        """Start PostgreSQL on first use. It stops with the cluster."""
        if missing_postgres():
            raise RuntimeError("the transfers need PostgreSQL on this machine; leave them out with --only")
        if self._banks is None:
            self._banks = Banks(self._servers.enter_context(Postgres()))
            self._servers.callback(setattr, self, "_banks", None)
        return self._banks

    def _medians(self, work: Work, load: Callable[[], Figures]) -> Figures:
        """Return the medians of a reference workload that has no row of its own."""
        row = Row(work)
        self._repeat(row, lambda: Repeat(load()))
        return medians(row.repeats)

    def _compared(self, work: Work) -> Row:
        """Measure a workload and compare its cost with that on empty nodes with a standard topic."""
        usual = replace(work, stored=0, in_doubt=0, queues=0, shards=SHARDS)
        before = self._medians(usual, partial(self._load_on_new_nodes, usual))
        with self._cluster(work.tls, work.shards) as cluster:
            row = self._filled(cluster, work)
        row.facts["usual_cpu_us"], row.facts["usual_per_s"] = before.cpu_us, before.operations_per_s
        row.facts["cost"] = round(medians(row.repeats).cpu_us / before.cpu_us, 2)
        return row

    def _load_on_new_nodes(self, work: Work) -> Figures:
        """Run on a fresh cluster, since each repeat leaves about a million messages on its nodes."""
        with self._cluster(work.tls) as cluster:
            return self._load(cluster, work)

    def _filled(self, cluster: Cluster, work: Work) -> Row:
        """Measure a workload on one topic, after filling it with the stored or in-doubt records."""
        row, topic = Row(work), self._topic(cluster, work)
        if work.stored or work.in_doubt:
            row.facts["filled_s"] = self._fill(cluster, work, topic)
        self._repeat(row, partial(self._once, cluster, work, topic))
        return row

    def _repeat(self, row: Row, once: Callable[[], Repeat]) -> None:
        """Repeat until enough runs were undisturbed or the extra repeats are used up, and keep the least disturbed.

        The selection never depends on a repeat's results.
        """
        wanted, made = self.options.repeats, list[Repeat]()
        for _ in range(wanted + self.options.extra_repeats):
            try:
                made.append(once())
            except (RuntimeError, TimeoutError) as error:
                if len(made) < wanted:
                    raise
                self.console.print(f"an extra repeat failed: {error}")
                self._failed_runs.append(str(error))
                break
            if sum(not one.is_disturbed for one in made) == wanted:
                break
        baselines = sorted((one.baseline for one in made if one.baseline), key=lambda baseline: baseline.others_cores)
        if len(baselines) > wanted:
            # Select the baseline's least disturbed runs too, or targets relative to it would be too easy.
            row.facts["quietest_baseline_per_s"] = medians(baselines[:wanted]).operations_per_s
        while len(made) > wanted:
            # Rank by TallyMQ's run, so that a disturbed baseline does not discard a clean one.
            worst = max(made, key=lambda one: (one.is_disturbed, one.product.others_cores))
            made.remove(worst)
            row.left_out.append(worst)
        row.repeats = [one.product for one in made]
        row.baseline = [one.baseline for one in made if one.baseline is not None]

    def _once(self, cluster: Cluster, work: Work, topic: str) -> Repeat:
        product = self._load(cluster, work, topic)
        if not work.baseline or self.options.no_baseline:
            return Repeat(product)
        shape = (work.records, work.body_bytes, work.in_flight, self.options.seconds, self.options.warm_up_s)
        with standing_still(cluster):
            return Repeat(product, run_baseline(self.folder / "baseline", f"baseline: {work.name}", *shape))

    def _load(self, cluster: Cluster, work: Work, topic: str = "") -> Figures:
        """Run the workload's load generator once, retrying on failure.

        Without `topic`, each attempt uses a new one, because a new group would receive the earlier attempts' messages.
        """
        return self._until_it_works(
            cluster, lambda: self._load_once(cluster, work, topic or self._topic(cluster, work))
        )

    def _until_it_works(self, cluster: Cluster, run: Callable[[], Figures]) -> Figures:
        for attempt in range(1, ATTEMPTS_MAX + 1):
            try:
                return run()
            except RuntimeError as error:
                if attempt == ATTEMPTS_MAX:
                    raise
                self.console.print(f"again: {error}")
                self._failed_runs.append(str(error))
                cluster.wait_balanced()
        raise AssertionError("there is at least one attempt")

    def _load_once(self, cluster: Cluster, work: Work, topic: str) -> Figures:
        options, line = self.options, ""
        if work.kind == "callers":
            command = module("tallymq.cli.bench.load")
            offer = Offer(
                cluster.url, "transactions", topic, work.body_bytes, work.in_flight // work.processes, work.rate,
                options.seconds, options.warm_up_s, **offer_access(),
            )  # fmt: skip
            # Leave out the fields that have their default, because an earlier release may not know them.
            defaults = {each.name: each.default for each in fields(offer)}
            line = json.dumps({name: value for name, value in asdict(offer).items() if value != defaults[name]})
        elif work.kind == "handler":
            command = module("benchmarks.handler", cluster.url, topic, work.stored, options.seconds, options.warm_up_s)
        elif work.kind in LONE_KINDS:
            shape = (work.rate, options.seconds, options.warm_up_s)
            command = module("benchmarks.lone", work.kind, cluster.url, topic, *shape)
        elif work.kind in GO_FLAGS:
            program = build_go("unary", options.build)
            command = [str(program), "-address", cluster.nodes[0].client_address, "-topic", topic]
            command += GO_FLAGS[work.kind]
            command += ["-in-flight", str(work.in_flight), "-body-bytes", str(work.body_bytes)]
            command += ["-seconds", str(options.seconds), "-warm-up-s", str(options.warm_up_s)]
        else:
            offered = replace(work, records=work.stored) if work.kind == "consume" else work
            command = self._generator(cluster, offered, topic)
        timeout_s = limit_s(options.seconds)
        return run_load(work.name, command, cluster.processes(), timeout_s, line, work.rate == 0, work.processes)

    def _generator(self, cluster: Cluster, work: Work, topic: str) -> list[str]:
        return generator(work, cluster.nodes[0].client_address, topic, self.options.seconds, self.options.warm_up_s)

    def _fill(self, cluster: Cluster, work: Work, topic: str) -> float:
        """Write the stored or in-doubt records and return the seconds taken."""
        kind, count = ("halves", work.in_doubt) if work.in_doubt else ("publish", work.stored)
        records = min(FILL_RECORDS, 262_144 // work.body_bytes)
        command = self._generator(cluster, Work("fill", "fill", kind, records, work.body_bytes, FILL_IN_FLIGHT), topic)
        began = time.monotonic()
        for left in range(count, 0, -FILL_AT_ONCE):
            part = [*command, "--count", str(min(left, FILL_AT_ONCE))]
            self._until_it_works(cluster, partial(run_load, "fill", part, cluster.processes(), FILL_S_MAX))
        return round(time.monotonic() - began, 1)

    def _idle(self, cluster: Cluster, work: Work) -> Row:
        """Measure the resource use of idle nodes."""
        row = Row(work)
        time.sleep(SETTLE_S)
        processes = cluster.processes()
        first = Sample.of(processes)
        time.sleep(self.options.idle_s)
        used = Used.between(first, Sample.of(processes))
        for node, cpu_s, rss_mb, switches, written in zip(
            cluster.nodes, used.cpu_s, used.rss_mb, used.switches, used.written_bytes, strict=True
        ):
            row.facts[f"{node.name} CPU %"] = round(cpu_s / used.seconds * 100, 2)
            row.facts[f"{node.name} RSS MB"] = rss_mb
            row.facts[f"{node.name} switches/s"] = round(switches / used.seconds, 1)
            row.facts[f"{node.name} written kB/s"] = round(written / used.seconds / 1e3, 1)
        row.facts["all nodes, CPU % of a core"] = round(sum(used.cpu_s) / used.seconds * 100, 2)
        row.facts["seconds"] = round(used.seconds, 1)
        row.facts["others' cores"] = used.others_cores()
        return row

    def _start(self, work: Work) -> Row:
        """Time startup until all nodes are ready and all shards have leaders, on new and on existing data."""
        row = Row(work)
        new: list[float] = []
        again: list[float] = []
        for _ in range(self.options.repeats):
            folder = self.folder / "start"
            with Cluster.create(folder, NODES, tls=work.tls) as cluster:
                for found in (new, again):
                    began = time.monotonic()
                    cluster.start()
                    found.append(time.monotonic() - began)
                    for node in cluster.nodes:
                        node.stop()
            shutil.rmtree(folder)
        row.facts["new, s"] = round(statistics.median(new), 2)
        row.facts["again, s"] = round(statistics.median(again), 2)
        row.facts["new, longest, s"] = round(max(new), 2)
        return row
