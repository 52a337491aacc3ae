"""What `tallymqd` does for a node. Only this part of the program loads Raft and RocksDB."""

import asyncio
import gc
from contextlib import suppress
from typing import Any

import structlog

from tallymq.raftlog.errors import RaftLogError
from tallymq.raftlog.settings import SettingsRefused
from tallymq.service.config.addresses import listening_keys, wildcard_warnings
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.fronts.listening import StartFailedError, check_hosts, refuse_unusable_address
from tallymq.service.observability import logs
from tallymq.service.observability.shard_events import ShardEvents
from tallymq.service.server.announcements import greet, omit_first_format_rise, start_warnings
from tallymq.service.server.node import Node, host_settings
from tallymq.service.server.ownership import check_access
from tallymq.service.server.preflight import certificate_warnings, check_before_joining, check_settings
from tallymq.service.server.program import (
    FAILURE,
    OK,
    USAGE,
    Supervisor,
    complain,
    log_if_unprinted,
    reload_on_hangup,
    run_loop,
    say,
    stop_on_signals,
)
from tallymq.service.server.serving import LAST_S
from tallymq.service.server.supervisor import supervise

log = structlog.get_logger("tallymq.service")


def start(settings: ServerSettings, supervisor: Supervisor | None) -> int:
    """Run a node, or with `processes` a supervisor of several; return the exit code.

    Raises SettingsError, DirectoryRefused.
    """
    check_access(settings.data)
    # The host reports a damaged data directory itself, with the remedy.
    with suppress(RaftLogError):
        check_settings(settings)
    # A supervisor is no node. Its children label their own lines.
    origin = logs.Origin() if settings.processes > 1 else logs.Origin(node=settings.node)
    logs.set_up(settings.log_level, origin=origin)
    for warning in start_warnings(settings):
        log.warning(warning)
    omit_first_format_rise(settings.data)
    return supervise(settings) if settings.processes > 1 else run_loop(run(settings, supervisor, origin))


def check(settings: ServerSettings, *, is_joining: bool) -> int:
    """Do what `--check` does once the settings are read. Raises SettingsError, RaftLogError."""
    logs.set_up("error")
    keys = listening_keys(settings)
    if is_joining:
        # The cluster supplies the other settings.
        check_before_joining(settings)
    else:
        check_access(settings.data)
        check_settings(settings)
        if not host_settings(settings).is_linked:
            keys = [key for key in keys if key != "listen_peers"]
    of_hosts = check_hosts(settings, keys)
    # A node with a settings file has its certificates only once it has joined.
    of_certificates = [] if is_joining and settings.joins else certificate_warnings(settings)
    for warning in (*settings.warnings, *wildcard_warnings(settings), *of_hosts, *of_certificates):
        complain(f"warning: {warning}")
    nodes = settings.node if settings.processes == 1 else f"{settings.processes} nodes"
    say(f"The settings are valid: {nodes} on {settings.listen}, data in {settings.data.absolute()}")
    return OK


async def run(settings: ServerSettings, supervisor: Supervisor | None = None, origin: logs.Origin | None = None) -> int:
    """Serve until a signal or a failure; return the exit code."""
    stop = asyncio.Event()
    stop_on_signals(stop, exit_on_second=supervisor is None)
    node = Node(settings)
    if origin is not None:
        origin.term_of = node.term_of
    reload_on_hangup(node.reload)
    try:
        if host_settings(settings).is_linked:
            # Find a wrong address before the data directory is made. The start itself reports a port that is in use.
            with suppress(StartFailedError):
                await refuse_unusable_address(settings.listen_peers, "listen_peers")
        await node.start()
    except (SettingsError, SettingsRefused) as error:
        complain(str(error))
        return USAGE
    except (StartFailedError, RaftLogError, OSError) as error:
        complain(str(error))
        return FAILURE
    # Startup objects live as long as the process. Scanning them stalled the loop for 50 to 90 ms per collection.
    gc.freeze()
    greeting = asyncio.ensure_future(greet(node, say))
    greeting.add_done_callback(log_if_unprinted)
    events = asyncio.ensure_future(ShardEvents(lambda: node.host.shards).run())
    stopping = asyncio.ensure_future(stop.wait())
    waits: set[asyncio.Future[Any]] = {stopping, node.failed}
    await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    greeting.cancel()
    events.cancel()
    if node.failed.done():
        complain(f"the node stopped: {node.failed.result()}")
        await node.stop(grace_s=0)
        return FAILURE
    log.info("stopping", node=settings.node, drain_ms_max=settings.drain_ms_max)
    await node.step_down_if_crowded()
    if supervisor is not None:
        await node.drain(settings.drain_ms_max / 1_000)
        await supervisor.wait_for_others()
    await node.stop(None if supervisor is None else LAST_S)
    log.info("stopped", node=settings.node)
    return OK
