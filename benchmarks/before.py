"""`make bench ARGS="--before COMMIT"`: this tree's nodes and libraries against a commit's, in alternating rounds.

Every run has new nodes with TLS and authorization, so neither side pays for what the other has left behind.
A node pays for a frame again when its deduplication record expires. So the warm-up lasts until the first records
expire, and the measured time then pays for about as many as it makes.
"""

import argparse
import os
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from rich.console import Console

from benchmarks import access
from benchmarks.library import messages
from benchmarks.measure import Figures
from benchmarks.runs import LIBRARY_KINDS, Repeat, Row, Runs
from benchmarks.transfers.job import Job
from benchmarks.transfers.programs import Programs
from benchmarks.transfers.rounds import median_cell, print_head, print_row, ratio_cell
from benchmarks.works import Work
from tallymq.admin import AccessKey
from tallymq.admin.access import key_fields
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.support.credentials import SECONDS, enable_authorization
from tests.support.nodes import Cluster

KINDS = (*LIBRARY_KINDS, "callers", "transfers", "go-transfers")
"""The kinds of work whose loads can use TLS and an access key."""
TARGETS = "go-publish-fleet,go-fleet,sdk-processes,transfers-processes,go-publish-1,go-publish"
"""The rows that are compared by default."""
OPERATOR = "operator"
USER = "bench"
GO_MARGIN_S = 5
PYTHON_MARGIN_S = 30
"""A record expires after the call's timeout and the library's margin for clocks."""


class Alternating(Runs):
    """Measures rows whose baseline is the commit `options.before`."""

    def __init__(self, folder: Path, options: argparse.Namespace, console: Console) -> None:
        super().__init__(folder, argparse.Namespace(**vars(options)), console)
        self._warm_up_s = options.warm_up_s
        self._tree = Programs()
        self._before = Programs(options.before)

    def rows(self, works: Sequence[Work]) -> Iterator[Row]:
        """Yield each row as it is measured."""
        for work in works:
            yield self._tried(work, self._alternate)

    def _alternate(self, work: Work) -> Row:
        expiry_s = self.options.timeout_s + (GO_MARGIN_S if work.kind.startswith("go-") else PYTHON_MARGIN_S)
        self.options.warm_up_s = expiry_s if self._warm_up_s is None else self._warm_up_s
        row = Row(work, facts={"warm-up, s": self.options.warm_up_s, "first expiry, s": expiry_s})
        sides = [self._tree, self._before]

        def once() -> Repeat:
            sides.reverse()  # A drift of the machine's speed then favours neither.
            found = {side: self._run(work, side) for side in sides}
            return Repeat(found[self._tree], found[self._before])

        self._repeat(row, once)
        return row

    def _run(self, work: Work, side: Programs) -> Figures:
        go_program = side.build_go() if work.kind.startswith("go-") else None
        with self._secured(work, side) as cluster, self._servers:

            def load() -> Figures:
                if work.shape:
                    banks = self._open_banks()
                    times = (self.options.seconds, self.options.warm_up_s)
                    job = Job(
                        banks.source, banks.target, banks.pid, work.shape, *times, go_program=str(go_program or "")
                    )
                    return self._run_transfers(cluster, work.name, self._through(cluster, work, job))
                if go_program:
                    return messages.measure(cluster, work, self._topic(cluster, work), self.options, go_program)
                return self._load_once(cluster, work, self._topic(cluster, work))

            figures = self._until_it_works(cluster, load)
        if side is self._before:
            figures.name = f"  at {self.options.before}"
        self.console.print(f"{figures.name}: {figures.operations_per_s:,.0f}/s")
        return figures

    @contextmanager
    def _secured(self, work: Work, side: Programs) -> Iterator[Cluster]:
        """Yield new nodes. Meanwhile each child process runs the side's code, and has a user's access key."""
        with (
            patch.dict(os.environ, side.python_environment(), clear=True),
            self._cluster(nodes=work.nodes, operator=OPERATOR) as cluster,
        ):
            key_file = self.folder / "key"
            key_file.write_text(create_user(cluster))
            os.environ.update(access.variables(cluster.nodes[0].certificates.tls, key_file, self.options.timeout_s))
            yield cluster


def create_user(cluster: Cluster) -> str:
    """Enforce authorization, and return the access key of a user who may use all topics and groups."""
    root = enable_authorization(cluster, OPERATOR, USER)
    key = AccessKey.generate()
    metadata = [("authorization", f"Bearer {root}"), (FORWARD_KEY, FORWARD_TO_LEADER)]
    with cluster.nodes[0].channel() as channel:
        request = admin_pb2.CreateUserRequest(name=USER, **key_fields(key))
        admin_pb2_grpc.AdminStub(channel).CreateUser(request, timeout=SECONDS, metadata=metadata)
    return key.credential


def print_ratios(rows: Sequence[Row], commit: str) -> None:
    """Print a Markdown table. A cell has the median, and in brackets each round."""
    print_head(["load", "ops/s", f"at {commit}", "times", "p99 ms", f"at {commit}", "nodes' CPU, times", "remarks"])
    for row in rows:
        if row.failure:
            print_row([row.work.name, *[""] * 6, row.failure])
            continue
        sides = (row.repeats, row.baseline)
        rates = [[run.operations_per_s for run in side] for side in sides]
        p99s = [median_cell([run.p99_seen_ms for run in side], digits=1) for side in sides]
        costs = [[sum(run.cpu_us_servers) for run in side] for side in sides]
        print_row(
            [row.work.name, *map(median_cell, rates), ratio_cell(*rates), *p99s, ratio_cell(*costs), remarks(row)]
        )


def remarks(row: Row) -> str:
    """Return what casts doubt on a row's figures."""
    disturbed = len(row.repeats) - len(row.ratios)
    found = {
        f"other work disturbed {disturbed} of {len(row.repeats)} rounds": disturbed,
        "the warm-up ended before the first expiry": row.facts["warm-up, s"] < row.facts["first expiry, s"],
        f"runs that failed and were repeated: {len(row.failed_runs)}": row.failed_runs,
    }
    return "; ".join(text for text, applies in found.items() if applies)
