"""Makes a stopped node a cluster of its own, after a majority of the nodes is lost for good.

Give it the settings that the node starts with. Without --accept-data-loss it only shows what would be kept and lost.
See docs/runbooks/lost-majority.md.
"""

import argparse
import socket
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

from tallymq.raftlog.apply.state_format import JUMPS_FORMAT
from tallymq.raftlog.offline.epoch import new_epoch
from tallymq.raftlog.offline.survivor import Remains, ShardRemains, open_remains
from tallymq.raftlog.settings import HostSettings, Member, SettingsRefused
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.observability import logs
from tallymq.service.server.node import host_settings
from tallymq.service.server.program import FAILURE, OK, complain, say
from tallymq.txn.epochs.begin import needs_jump

CONNECT_S_MAX = 2.0
NAMES_SHOWN_MAX = 20


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options of `tallymqd recover`."""
    parser.add_argument("--accept-data-loss", action="store_true", help="recover; this cannot be undone")
    parser.add_argument(
        "--merge",
        action="append",
        default=[],
        metavar="DIRECTORY",
        help="another survivor's data directory; each shard comes from its most recent replica (repeatable)",
    )
    parser.add_argument(
        "--discard-damaged", action="store_true", help="drop the damaged end of a shard's log, even for the report"
    )
    parser.add_argument(
        "--ignore-running", action="store_true", help="recover even if something answers at an old member's address"
    )


def run(given: argparse.Namespace, settings: ServerSettings) -> int:
    """Show what survives and, if the loss is accepted, recover. Raises SettingsError, RaftLogError."""
    logs.set_up("warning")
    merged = dict.fromkeys(Path(text).expanduser().resolve() for text in given.merge)
    merged.pop(settings.data.resolve(), None)
    with open_remains(_host_settings(settings), list(merged), discard_damaged=given.discard_damaged) as remains:
        say("\n".join(_report(remains, settings)))
        if running := [] if given.ignore_running else _running(remains.peers):
            complain(
                f"still running: {', '.join(running)}. If a majority can run, start it and use `tallymq node replace`, "
                "which loses nothing. Otherwise stop every node first. Nothing was recovered."
            )
            return FAILURE
        if not given.accept_data_loss:
            complain("nothing was recovered. To recover, run this command again with --accept-data-loss")
            return FAILURE
        epoch, repairs = remains.recover()
    say("\n".join(["", f"Recovered: {settings.node} is the only member of epoch {epoch}.", *repairs.lines()]))
    say("Start it with its usual settings, then add nodes with `tallymq node add NAME`.")
    if settings.peer_ca is not None and settings.peer_ca_key is None:
        say("To admit nodes, it needs the key of the cluster's CA: set `peer_ca_key`.")
    return OK


def _host_settings(settings: ServerSettings) -> HostSettings:
    if settings.gateway or settings.processes > 1:
        raise SettingsError("recover works on one node: give its directory as --data, without `gateway` or `processes`")
    try:
        return host_settings(settings)
    except SettingsRefused as error:
        raise SettingsError(str(error)) from None


def _report(remains: Remains, settings: ServerSettings) -> Iterator[str]:
    yield f"Node {settings.node} of cluster {settings.cluster}, data in {settings.data.absolute()}"
    if remains.record.unfinished:
        yield "An earlier recovery was interrupted. This one continues it."
    if remains.record.fenced_by:
        yield f"{remains.record.fenced_by} already runs a later epoch. Recovering this node too makes a second cluster."
    yield ""
    rows = [("SHARD", "FROM", "LAST INDEX", "LAST WRITE", "TOPICS"), *map(_row, remains.shards)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    yield from ("  ".join(map(str.ljust, row, widths, strict=False)).rstrip() for row in rows)
    yield ""
    yield "Lost: whatever the cluster acknowledged after a shard's last write. Messages consumed since then come again."
    if missing := [str(each.shard) for each in remains.shards if not each.last_index]:
        yield f"Lost entirely, with all messages and positions: shard {_listed(missing)}."
        yield "If another surviving node has a replica, add its data directory with --merge."
    if remains.peers:
        yield f"Removed from the cluster and fenced: {', '.join(peer.node for peer in remains.peers)}."
    newest_ms = max(shard.last_ms for shard in remains.shards)
    if remains.state_format < JUMPS_FORMAT and needs_jump(newest_ms, new_epoch(newest_ms)):
        yield "Versions before 0.4.0 cannot open the recovered data. To go back to one, recover with that version."


def _row(shard: ShardRemains) -> tuple[str, ...]:
    if not shard.last_index:
        return str(shard.shard), "-", "-", "no replica", _listed(shard.topics)
    time = datetime.fromtimestamp(shard.last_ms / 1_000, UTC).isoformat(timespec="milliseconds")
    written = time.replace("+00:00", "Z") if shard.last_ms else "never"
    return str(shard.shard), shard.node, str(shard.last_index), written, _listed(shard.topics)


def _listed(names: Sequence[str]) -> str:
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more:,} more" if more > 0 else "")


def _running(peers: Sequence[Member]) -> list[str]:
    """Return the old members whose peer ports accept connections. A recovery would fence even a healthy majority."""
    with ThreadPoolExecutor(len(peers) or 1) as pool:
        return [peer.node for peer, listens in zip(peers, pool.map(_listens, peers), strict=True) if listens]


def _listens(peer: Member) -> bool:
    try:
        socket.create_connection((peer.host, peer.port), CONNECT_S_MAX).close()
    except OSError:
        return False
    return True
