"""The calls between nodes and gateways, as they travel. `python -m tests.compatibility.surface_peers` is `tallymqd`,
except that it writes the schema of each call that it serves into the folder $PEER_CALLS.
"""

import contextlib
import inspect
import itertools
import json
import os
import runpy
from pathlib import Path
from typing import get_type_hints

import msgspec

from tests.compatibility.internals import Rpc
from tests.compatibility.schemas import schema_facts

PROGRAM = ("-m", "tests.compatibility.surface_peers")
RETIRED = (
    "enable_shipments",
    "group_queues",
    "mqtt.check_client",
    "mqtt.find_levels",
    "mqtt.retain",
    "since_acknowledgement_ms",
)
"""The calls and queries that the last release served only for the release before it."""


def is_retired(fact: str) -> bool:
    """Return whether a recorded fact describes a call that no supported node makes."""
    return fact.startswith("peer ") and fact.split()[2] in RETIRED


def peer_calls(folder: Path) -> dict:
    """Describe the calls that were written into `folder`, and the queries about a shard."""
    # Imported late, because a gateway must not load what these need.
    from tests.proto.questions import QUERIES

    schemas = {f"peer call {path.stem}": json.loads(path.read_bytes()) for path in folder.iterdir()}
    for name, query in QUERIES:
        hints = get_type_hints(query)
        _, *arguments = inspect.signature(query).parameters
        schemas[f"peer query {name}"] = _schemas(tuple[*(hints[each] for each in arguments)], hints["return"])
    found = {}
    for key, parts in schemas.items():
        for part, schema in parts.items():
            # A node receives both from nodes of an earlier version.
            found |= schema_facts(f"{key} {part}", schema, schema, is_input=True)
    return found


def _schemas(arguments: object, result: object) -> dict:
    return {"arguments": msgspec.json.schema(arguments), "result": msgspec.json.schema(result)}


def environment(folder: Path) -> dict[str, str]:
    """Return the environment of a server that writes its calls into `folder`."""
    from tests.support.service.forwarded_calls import SIGNATURES

    return {"PEER_CALLS": str(folder), "PEER_CALL_NAMES": " ".join(SIGNATURES)}


def _note(method: str, signature) -> None:
    schemas = _schemas(signature.arguments.type, signature.result.type)
    Path(os.environ["PEER_CALLS"], f"{method}.json").write_bytes(msgspec.json.encode(schemas))


def main() -> None:
    register, connected, endpoints = Rpc.register, Rpc.connected, set()

    def note_and_register(rpc, method, signature, handler):
        endpoints.add(rpc)
        _note(method, signature)
        register(rpc, method, signature, handler)

    def note_operations_and_connect(rpc, peer):
        # Operations are not registered but looked up by name. A node has them all by the time a gateway connects.
        for endpoint, method in itertools.product(endpoints, os.environ["PEER_CALL_NAMES"].split()):
            with contextlib.suppress(Exception):  # A call that nobody serves is reported as gone.
                _note(method, endpoint.serve_others(method)[0])
        endpoints.clear()
        connected(rpc, peer)

    Rpc.register, Rpc.connected = note_and_register, note_operations_and_connect
    runpy.run_module("tallymq.service", run_name="__main__")


if __name__ == "__main__":
    main()
