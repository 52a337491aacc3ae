"""What `tallymqd --gateway` does."""

import asyncio
import gc
from contextlib import suppress

import structlog

from tallymq.raftlog.transport.tls import validity_warning
from tallymq.service.auth.certificates import (
    check_gateway_certificate,
    check_server_certificate,
    peer_files,
    server_certificate_warnings,
)
from tallymq.service.bootstrap.calls import ClientFiles
from tallymq.service.bootstrap.joining import check_client_files
from tallymq.service.config.addresses import listening_keys
from tallymq.service.config.settings import ServerSettings, SettingsError
from tallymq.service.fronts.listening import StartFailedError, check_hosts
from tallymq.service.observability import logs
from tallymq.service.server.fronts import api_line
from tallymq.service.server.gateway import Gateway
from tallymq.service.server.program import (
    FAILURE,
    OK,
    USAGE,
    complain,
    reload_on_hangup,
    run_loop,
    say,
    stop_on_signals,
)

log = structlog.get_logger("tallymq.service")


def start(settings: ServerSettings) -> int:
    """Run a gateway until it is stopped; return the exit code. Raises SettingsError."""
    logs.set_up(settings.log_level, origin=logs.Origin(gateway=settings.node))
    for warning in (*settings.warnings, *_check_certificates(settings)):
        log.warning(warning)
    return run_loop(_run(settings))


def check(settings: ServerSettings) -> int:
    """Do what `--check` does once the settings are read. Raises SettingsError."""
    logs.set_up("error")
    of_hosts = check_hosts(settings, listening_keys(settings))
    for warning in (*settings.warnings, *of_hosts, *_check_certificates(settings)):
        complain(f"warning: {warning}")
    upstream = ", ".join(map(str, settings.upstream))
    say(f"The settings are valid: gateway {settings.node} on {settings.listen}, for the cluster at {upstream}")
    return OK


def _check_certificates(settings: ServerSettings) -> list[str]:
    """Return warnings about a gateway's certificates. Raises SettingsError if one is unusable."""
    check_server_certificate(settings)
    check_client_files(ClientFiles(settings.upstream_ca, settings.upstream_certificate, settings.upstream_key))
    warnings, files = server_certificate_warnings(settings), peer_files(settings)
    if files is None:
        return warnings
    check_gateway_certificate(files)
    problem = validity_warning(files)
    return [*warnings, f"peer_certificate {files.certificate} {problem}"] if problem else warnings


async def _run(settings: ServerSettings) -> int:
    """Serve until a signal; return the exit code."""
    stop = asyncio.Event()
    stop_on_signals(stop)
    gateway = Gateway(settings)
    reload_on_hangup(gateway.reloader.request)

    def announce(sentence: str) -> None:
        # The gateway serves even if its standard output is closed.
        with suppress(OSError):
            say(f"TallyMQ gateway {settings.node} {sentence}")

    starting = asyncio.ensure_future(gateway.start(lambda reason: announce(f"waits for its cluster: {reason}")))
    stopping = asyncio.ensure_future(stop.wait())
    stopping.add_done_callback(lambda _: starting.cancel())
    try:
        await starting
    except asyncio.CancelledError:
        return OK
    except (SettingsError, StartFailedError, OSError) as error:
        complain(str(error))
        return USAGE if isinstance(error, SettingsError) else FAILURE
    gc.freeze()
    log.info("ready", gateway=settings.node, listen=gateway.address)
    announce(f"is ready on {gateway.address}.{api_line(gateway.api_url)}")
    await stopping
    log.info("stopping", gateway=settings.node, drain_ms_max=settings.drain_ms_max)
    await gateway.stop(settings.drain_ms_max / 1_000)
    log.info("stopped", gateway=settings.node)
    return OK
