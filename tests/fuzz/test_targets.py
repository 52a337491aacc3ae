"""Every decoder in the server is exercised by the seeds of some fuzz target."""

import ast
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FrameType

import pytest

from tests.fuzz.targets import TARGETS

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("proto", "raftlog", "service", "txn")
NAMED_SO = re.compile(r"_?decode(_|$)")
PARSERS = {"FromString", "MergeFromString", "ParseFromString"}
WITHOUT = {
    # These read only records that the node stored after `check_frame` validated them.
    "tallymq.proto.broker_logic.dead_letters.letter_message",
    "tallymq.proto.broker_logic.overtaking._Queues.records",
    "tallymq.proto.broker_logic.reconciliation.Scanner._records",
    "tallymq.proto.broker_logic.scanning.Arrivals._load",
    "tallymq.proto.broker_logic.scanning.Batches.matching",
    "tallymq.proto.broker_logic.search._matches",
    "tallymq.proto.broker_logic.trace.Tracer._match",
    "tallymq.proto.broker_logic.unfinished.Lister._row",
    "tallymq.service.core.admin.transactions.handlers._matches",
    "tallymq.service.core.admin.transactions.key_search._matches",
    "tallymq.service.core.queries.transaction_queries._part",
    "tallymq.service.core.simple.records.received_messages",
    "tallymq.service.core.simple.transactions.TransactionReader._whole",
    "tallymq.service.core.simple.transactions.TransactionReader.undecided",
    "tallymq.service.fronts.admin.replies.message",
    "tallymq.service.fronts.http.deliveries.listed",
    # This reads only records that its caller has just encoded.
    "tallymq.service.core.simple.produce._request",
    # These read only replies that a node has encoded.
    "tallymq.service.fronts.admin.handlers.Admin.purge_topic",
    "tallymq.service.fronts.admin.handlers.Admin.retry_messages",
    "tallymq.service.fronts.admin.handlers.Admin.trace_queue",
    "tallymq.service.fronts.admin.handlers.Admin.trace_transactions",
    # PyJWT does the decoding.
    "tallymq.service.core.identity.tokens.Tokens._decode",
}
"""Decoders that need no fuzzer, and why."""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def is_decoder(function: Function) -> bool:
    """Return whether a function is named like a decoder or parses protobuf."""
    parses = any(isinstance(node, ast.Attribute) and node.attr in PARSERS for node in ast.walk(function))
    return parses or NAMED_SO.match(function.name) is not None


def decoders(owner: ast.AST, name: str) -> Iterator[str]:
    for node in ast.iter_child_nodes(owner):
        if isinstance(node, ast.ClassDef):
            yield from decoders(node, f"{name}.{node.name}")
        elif isinstance(node, Function) and is_decoder(node):
            yield f"{name}.{node.name}"


def module_name(path: Path) -> str:
    return ".".join(("tallymq", *path.relative_to(ROOT).with_suffix("").parts)).removesuffix(".__init__")


@pytest.mark.long
def test_every_decoder_of_the_server_has_a_fuzzer() -> None:
    paths = [path for name in PACKAGES for path in (ROOT / name).rglob("*.py") if "_pb2" not in path.name]
    wanted = {decoder for path in paths for decoder in decoders(ast.parse(path.read_text()), module_name(path))}
    ran: set[str] = set()

    def note(frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            ran.add(f"{frame.f_globals.get('__name__')}.{frame.f_code.co_qualname}")

    seeds = [(target, target.seeds()) for target in TARGETS.values()]
    sys.setprofile(note)
    try:
        for target, begins in seeds:
            for seed in begins:
                target.run(seed)
    finally:
        sys.setprofile(None)
    assert wanted - ran == WITHOUT, "give it a target in tests/fuzz/targets.py, or say here why it needs none"
