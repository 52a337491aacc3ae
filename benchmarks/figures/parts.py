"""The benchmarks of the performance page, with their options and what they need installed."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from benchmarks.compiled import BUILD, HERE, build_go
from benchmarks.figures import tables
from benchmarks.keys.consumers import build_libraries
from benchmarks.library import jetstream
from benchmarks.transfers.programs import Programs
from tests.support.toolchains import compile_maven

BENCH = "benchmarks"
"""The module of `make bench`. It saves its rows as JSON, and all other modules print their results."""


@dataclass(frozen=True)
class Part:
    """One command, `python -m MODULE OPTIONS`, and the function that turns its results into Markdown."""

    module: str
    options: str
    quick_options: str
    """Override `options` for the shortest run that still reaches every figure."""
    table: Callable[[list], str]
    installs: tuple[Callable[[], object], ...] = ()
    runs: int = 1
    """How often the command runs. `make bench` repeats one row after another, so its rows alternate only this way."""


def install_programs() -> None:
    Programs().build()


def install_generators() -> None:
    build_go("library/load", BUILD)
    build_go("unary", BUILD)


def install_rocketmq() -> None:
    compile_maven(HERE / "rocketmq/remoting")
    compile_maven(HERE / "rocketmq/server")


QUICK_ROUND = "--seconds 0.2 --rounds 1"
QUICK_ROW = "--seconds 1 --warm-up-s 0.2 --repeats 1"
PARTS = {
    "transfers": Part(
        module="benchmarks.transfers.modes",
        options="--seconds 5",
        quick_options=QUICK_ROUND,
        table=tables.transfers,
    ),
    "paced": Part(
        module="benchmarks.transfers.modes",
        options="--rate 100 --seconds 3",
        quick_options="--seconds 0.5 --rounds 1",
        table=tables.paced,
    ),
    "libraries": Part(
        module="benchmarks.transfers.libraries",
        options="--seconds 4",
        quick_options=f"{QUICK_ROUND} --warm-up 0.2",
        table=tables.libraries,
        installs=(install_programs,),
    ),
    "relay": Part(
        module="benchmarks.transfers.libraries",
        options="--only go java node --relay --callers 1 16 --seconds 3 --warm-up 40",
        quick_options=f"{QUICK_ROUND} --warm-up 0.2",
        table=tables.relay,
        installs=(install_programs,),
    ),
    "clients": Part(
        module=BENCH,
        options=f"--only {','.join(tables.CLIENTS)},handler --no-baseline --seconds 3 --warm-up-s 1 --repeats 1",
        quick_options=QUICK_ROW,
        table=tables.clients,
        installs=(install_generators,),
        runs=3,
    ),
    "topics": Part(
        module="benchmarks.transfers.topics",
        options="--warm-up 40",
        quick_options=f"{QUICK_ROUND} --warm-up 0.2",
        table=tables.topics,
        installs=(install_programs,),
    ),
    "keys": Part(
        module="benchmarks.keys",
        options="--rocketmq",
        quick_options="--backlog 600 --long-backlog 600 --warm-up 600 --rounds 1",
        table=tables.keys,
        installs=(build_libraries, install_rocketmq),
    ),
    "failover": Part(
        module="benchmarks.failover",
        options="--trials 3",
        quick_options="--trials 1",
        table=tables.failover,
    ),
    "nats": Part(
        module=BENCH,
        options=f"--only {','.join(tables.PUBLISHERS)} --seconds 3 --warm-up-s 1 --repeats 3",
        quick_options=QUICK_ROW,
        table=tables.nats,
        installs=(install_generators, partial(jetstream.install, BUILD)),
    ),
    "rocketmq": Part(
        module="benchmarks.rocketmq",
        options="--protocol remoting --warm-up 400000 --seconds 2",
        quick_options="--warm-up 1000 --seconds 2 --repeats 1",
        table=tables.rocketmq,
        installs=(install_rocketmq,),
    ),
}
