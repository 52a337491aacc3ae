"""The part of the public surface that shows at run time: JSON output, exit codes, error codes, flags and metrics."""

import contextlib
import gc
import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from prometheus_client.parser import text_string_to_metric_families

from tallymq import Decision, Reject, Tally, exceptions
from tests.compatibility.cli import Cli, succeeds
from tests.compatibility.comparison import bases
from tests.support import forks
from tests.support.nodes import Node
from tests.support.ports import free_port, free_port_before
from tests.support.waiting import wait_for

UNAVAILABLE = 5
# Scripts compare these fields with constants, so their values are recorded too.
ENUMERATED = {"code", "compression", "decided_by", "event", "order", "stage", "state"}
JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}


def json_shape(key: str, document) -> dict:
    """Describe the paths in a JSON document and the types at each."""
    types: dict[str, set[str]] = {}
    values: dict[str, set[str]] = {}
    for path, value in _walk("$", document):
        types.setdefault(path, set()).update([] if value is None else [JSON_TYPES[type(value)]])
        if isinstance(value, str) and path.rpartition(".")[2] in ENUMERATED:
            values.setdefault(path, set()).add(value)
    found = {f"{key} {path}": {"types": sorted(seen)} for path, seen in types.items()}
    return found | {f"{key} {path} values": {"at_least": sorted(seen)} for path, seen in values.items()}


def _walk(path: str, value) -> Iterator[tuple[str, object]]:
    yield path, value
    if isinstance(value, dict):
        for name, child in value.items():
            yield from _walk(f"{path}.{name}", child)
    elif isinstance(value, list):
        for child in value:
            yield from _walk(f"{path}[]", child)


def metrics(key: str, page: str) -> dict:
    """Describe the types, samples and label names on a Prometheus page."""
    found = {}
    for family in text_string_to_metric_families(page):
        found[f"{key} {family.name}"] = family.type
        found |= {f"{key} {sample.name} labels": ",".join(sorted(sample.labels)) for sample in family.samples}
    return found


class NotingCli(Cli):
    """Notes the shape of what each command prints."""

    def __init__(self, server: str) -> None:
        super().__init__(server)
        self.found: dict = {}

    def note(self, line: str, *more: object, until=lambda code, _: code != UNAVAILABLE):
        """Run a command until its result is settled and record it under `line`. `more` varies between runs."""
        code, printed = self.repeat(line, *more, until=until)
        self.found |= {f"output `{line}` exit code": code} | json_shape(f"output `{line}`", printed)
        return printed


@contextlib.contextmanager
def three_nodes(folder: Path) -> Iterator[Node]:
    """Start a supervisor of three nodes without waiting for it."""
    ports = free_port_before(100, 200), free_port_before(100, 200), free_port_before(1, 101, 201)
    machine = Node("machine", folder, *ports)
    machine.arguments = [
        "--processes=3", f"--data={folder / 'data'}", f"--listen={machine.client_address}",
        f"--listen-peers={machine.peer_address}", f"--listen-metrics=127.0.0.1:{machine.metrics_port}",
        "--set=shards=2", "--set=segment_bytes=1048576", "--set=ballast_bytes=0", "--set=free_bytes_min=0",
        "--set=balance_interval_ms=0", "--set=retention_interval_ms=100", "--set=orphan_after_ms=0",
    ]  # fmt: skip
    machine.start()
    try:
        yield machine
    finally:
        machine.stop()


def observed(machine: Node) -> dict:
    """Use the commands for messages and membership against three nodes, and read their metrics."""
    cli = NotingCli(machine.client_address)
    found = _offline(cli, machine.folder)
    machine.wait_ready()
    _messages(cli)
    _transactions(cli)
    _groups(cli)
    _cluster(cli)
    found |= _pages(machine)
    _deletions(cli)
    _growth(cli)
    return found | cli.found


def _tallymqd(folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    """Run it as a fork, which saves its imports. Every release has this module."""
    with mock.patch.object(forks, "enabled", True):
        return forks.run(("tallymq.service.__main__",), ["-m", "tallymq.service", *words], folder, 300)


def _offline(cli: NotingCli, folder: Path) -> dict:
    for line in ("explain TMQ-TXN-003", "explain NO_SUCH_CODE", "migrate sqlite", "migrate postgresql --alembic"):
        cli.note(line)
    cli.note("topic create")
    cli.note("certs operator --out", folder / "certs")
    cli.note("topic list --timeout 200ms --server", f"127.0.0.1:{free_port()}", until=lambda *_: True)
    found = {}
    for error in cli.call("explain")[1]:
        facts = ", ".join(f"{name}={error[name]}" for name in ("status", "definite", "retryable", "exit_code"))
        found[f"error {error['code']}"] = f"{error['name']}: {facts}"
        if kind := getattr(exceptions, error["name"].title().replace("_", ""), None):
            found[f"python tallymq.exceptions.{kind.__name__} bases"] = {"at_least": bases(kind)}
    for command in ((), ("recover",), ("restore",)):
        shown = _tallymqd(folder, *command, "--help")
        shown.check_returncode()
        for flag, value in re.findall(r"(?<![\w-])(--[a-z-]+)( [A-Z]+)?", shown.stdout.partition("\n\n")[0]):
            found[" ".join(("tallymqd", *command, flag))] = "a value" if value else "no value"
    wrong = _tallymqd(folder, "--set=no_such_setting=1")
    return found | {"tallymqd exit code for wrong settings": wrong.returncode}


def _messages(cli: NotingCli) -> None:
    cli.note("topic create orders --queues 2 --order key --retention-bytes 1GiB")
    cli.note("topic create spare")
    sent = cli.note("message publish orders hello --key k --tag t --search-key s --header name=value")
    cli.note("message publish spare later --delay 1h")
    cli.note("message get", sent["message_id"])
    for line in ("message tail orders", "topic list", "topic show orders", "topic show missing"):
        cli.note(line)
    cli.note("topic create orders --queues 3")


def _transactions(cli: NotingCli) -> None:
    with Tally(f"tally://{cli.server}", group="shop", check_after_s=3600) as tally:
        tally.check("orders")(lambda _: Decision.COMMIT)
        tally.start()
        halves = [tally.prepare("orders", "half", key=key) for key in "abc"]
        first, second, third = (half.id for half in halves)
        cli.note("transaction list --in-doubt")
        cli.note("transaction commit --yes --reason test --operator tester", first)
        cli.note("transaction rollback --yes --reason test --operator tester", second)
        cli.note("transaction rollback --yes --reason late", first)
        cli.note("message get --timeout 10s", first)
        # Once the handles are dropped, the check function decides.
        halves.clear()
        gc.collect()
        cli.note("transaction check", third)
        cli.note("transaction show", third, until=lambda code, shown: code == 0 and shown["state"] == "committed")
        halves.append(tally.prepare("orders", "half", key="d"))
        cli.note("transaction rollback --yes --reason test --group shop")


def _groups(cli: NotingCli) -> None:
    def reject(_message):
        raise Reject("unwanted")

    with Tally(f"tally://{cli.server}") as tally:
        tally.consumer("orders", group="billing")(reject)
        tally.start()
        cli.note("group dead-letters billing orders", until=lambda code, letters: code == 0 and len(letters) == 3)
    # The group is now behind, which gives the lag metrics their labels.
    cli.note("message publish orders unread --key k")
    cli.note("group list")
    cli.note("group show billing")


def _cluster(cli: NotingCli) -> None:
    cli.note("cluster health", until=succeeds)
    cli.note("node ok-to-stop node-3", until=succeeds)
    cli.note("node ok-to-stop node-2 node-3")
    cli.note("node remove node-3 --dry-run", until=succeeds)
    cli.note("node replace node-3 node-5 --dry-run", until=succeeds)
    operation = cli.note("node add node-4 --yes --no-wait", until=succeeds)["operation"]["operation"]
    cli.note("operation list")
    cli.note("operation show", operation)
    cli.note("operation cancel --yes --no-wait", operation)
    cli.note("operation wait", operation)
    for line in ("cluster status", "node list", "node show node-1", "shard list"):
        cli.note(line)
    leader = cli.note("shard show 0", until=lambda code, shard: code == 0 and shard["leader"])["leader"]
    cli.note("shard transfer --yes 0", "node-2" if leader == "node-1" else "node-1", until=succeeds)
    cli.note("bench publish --duration 1s --warm-up 0s --rate 20 --processes 1 --repeats 1", until=succeeds)


def read(port: int, path: str) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{port}{path}", timeout=30) as reply:
        return reply.read().decode()


def _pages(machine: Node) -> dict:
    port = machine.metrics_port
    # Samples of these appear only after a leader's first periodic scan.
    periodic = ("tallymq_group_lag_messages{", "tallymq_group_overdue_seconds{", "tallymq_retention_held_messages{")
    wait_for("periodic metrics", lambda: all(map(read(port, "/metrics").__contains__, periodic)), pause_s=0.25)
    machine.wait_ready()
    found = metrics("supervisor metric", read(port, "/metrics"))
    found = {name: fact for name, fact in found.items() if "_process_" in name or "_shard_leads" in name}
    for distance in (1, 101, 201):
        found |= metrics("metric", read(port + distance, "/metrics"))
    verdict, details = read(port + 1, "/health").splitlines()
    return found | {"/health first line": verdict} | json_shape("/health", json.loads(details))


def _deletions(cli: NotingCli) -> None:
    cli.note("group dead-letters billing orders --delete --yes")
    cli.note("group delete billing")
    cli.note("group delete billing --yes")
    cli.note("topic delete spare missing --yes")


def _growth(cli: NotingCli) -> None:
    # Draining a node that leads nothing would have no steps.
    leader = cli.run("shard show 1", until=lambda shard: shard["leader"])["leader"]
    cli.note("node drain --yes", leader, until=succeeds)
    cli.note("node undrain", leader, until=succeeds)
    cli.note("node set-zone node-1=a node-2=b node-3=c --dry-run", until=succeeds)
    cli.note("node set-zone node-1=a node-2=b node-3=c --yes", until=succeeds)
    with mock.patch("tallymq.cli.rebalance.reading.SAMPLE_S", 0.5):
        cli.note("cluster rebalance --dry-run", until=succeeds)
    cli.note("shard add 1 --dry-run", until=succeeds)
    for line in ("shard set-replication-factor 3 --dry-run", "shard add 1 --yes --no-wait", "shard moves --wait"):
        cli.note(line, until=succeeds)
