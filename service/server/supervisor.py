"""The supervisor of `--processes N`: runs each node in its own process and restarts it when it exits.

At shutdown all nodes drain before any exits, because requests in flight need a quorum. A node never outlives its
supervisor; see `supervised.py`.

Each node exits when its standard input closes, which works on every system, unlike a parent-death signal.
"""

import asyncio
import contextlib
import secrets
import signal
import sys
from collections.abc import Callable, Iterable, Sequence

import structlog
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from tallymq.raftlog.errors import DirectoryRefused
from tallymq.raftlog.storage.epoch_file import check_may_start
from tallymq.service.auth.reloading import Reloader
from tallymq.service.bootstrap.files import SETTINGS_FILE, DirectoryUnusable, held
from tallymq.service.config.addresses import client_keys, http_keys
from tallymq.service.config.settings import SUPERVISOR_SECRET, ServerSettings, SettingsError
from tallymq.service.core.tasks import wait_up_to
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.fronts.http.pages import Pages
from tallymq.service.fronts.http.proxy import Proxy
from tallymq.service.fronts.listening import StartFailedError, refuse_unusable_address
from tallymq.service.observability.logs import LogMerger
from tallymq.service.server.aggregation import PageAggregator
from tallymq.service.server.fronts import FILES_PER_HTTP_REQUEST, api_line, http_requests_within
from tallymq.service.server.local_cluster import environment, nodes_of, prepare
from tallymq.service.server.open_files import raise_file_limit
from tallymq.service.server.program import (
    DRAINED,
    FAILURE,
    OK,
    USAGE,
    complain,
    log_if_unprinted,
    reload_on_hangup,
    say,
    stop_on_signals,
)
from tallymq.service.server.serving import LAST_S

PAUSE_S_MIN, PAUSE_S_MAX = 0.5, 30.0
"""Back-off before a restart; it doubles each time."""
STABLE_S = 60.0
"""A node that ran this long resets its back-off."""
READY_S_MIN, READY_S_EACH = 7.0, 1.0
"""After the first time plus the second per node, the supervisor prints which nodes are not ready."""
LAST_S_MAX = 30.0
"""Time for a drained node to flush its store and exit before it is killed."""

READY, NEXT = " is ready on ", "Type next: "
"""Parts of a node's ready line."""

log = structlog.get_logger("tallymq.service.server.supervisor")


class RestartBackoff:
    """How long to wait before a node is started again."""

    def __init__(self) -> None:
        self._next_s = PAUSE_S_MIN

    def after(self, lived_s: float) -> float:
        """Return the pause after a process that ran for `lived_s`."""
        pause_s = PAUSE_S_MIN if lived_s >= STABLE_S else self._next_s
        self._next_s = min(2 * pause_s, PAUSE_S_MAX)
        return pause_s


class NodeProcess:
    """One node, across its restarts."""

    def __init__(self, settings: ServerSettings, logs: LogMerger, secret: str = "") -> None:
        self.settings = settings
        self.starts = 0
        self.greeting = ""
        self.ready = asyncio.Event()
        self._logs = logs
        self._environment = environment() | {SUPERVISOR_SECRET: secret}
        self._backoff = RestartBackoff()
        self._process: asyncio.subprocess.Process | None = None
        self._handles_hangups = False
        self._stop_requested = asyncio.Event()
        self._idle = asyncio.Event()
        self._idle.set()

    @property
    def is_running(self) -> bool:
        """Whether the node has a process now."""
        return self._process is not None

    async def keep(self) -> None:
        """Run the node and restart it until it is told to stop or exits for wrong settings."""
        loop = asyncio.get_running_loop()
        while not self._stop_requested.is_set():
            begun_s = loop.time()
            code = await self._run_once()
            if self._stop_requested.is_set():
                return
            if code == USAGE:
                log.error("not restarting a node with invalid settings", ended=self.settings.node)
                return
            pause_s = self._backoff.after(loop.time() - begun_s)
            log.warning("restarting a node that exited", ended=self.settings.node, exit_code=code, pause_s=pause_s)
            await wait_up_to(pause_s, self._stop_requested.wait())

    async def drain(self) -> None:
        """Tell the node to stop, and return once it has drained."""
        self._stop_requested.set()
        self._signal(asyncio.subprocess.Process.terminate)
        await self._idle.wait()

    def release(self) -> None:
        """Let the node exit: all others have drained too."""
        self._signal(lambda process: process.stdin.write(b"\n") if process.stdin is not None else None)

    def reload(self) -> None:
        """Tell the node to look at its certificates. A starting process is left out: SIGHUP could still end it."""
        if self._handles_hangups:
            self._signal(lambda process: process.send_signal(signal.SIGHUP))

    def kill(self) -> None:
        """Kill the node's process."""
        self._signal(asyncio.subprocess.Process.kill)

    def _signal(self, send: Callable[[asyncio.subprocess.Process], None]) -> None:
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                send(self._process)

    async def _run_once(self) -> int:
        """Run one process to its end; return its exit code."""
        # -P keeps the working directory from shadowing our modules.
        command = [sys.executable, "-P", "-m", "tallymq.service.supervised"]
        # Without --config, a node that has lost its directory would start a new cluster on the default ports.
        command += ["--config", str(self.settings.data / SETTINGS_FILE), "--data", str(self.settings.data)]
        pipe = asyncio.subprocess.PIPE
        self.starts += 1
        try:
            # A separate session, so that Ctrl-C reaches only the supervisor.
            process = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, stderr=pipe, env=self._environment, start_new_session=True
            )
        except OSError as error:
            log.warning("cannot start a node's process", name=self.settings.node, reason=str(error))
            return FAILURE
        assert process.stdout is not None
        assert process.stderr is not None
        self._process = process
        self._idle.clear()
        if self._stop_requested.is_set():
            process.terminate()
        await asyncio.gather(self._read_output(process.stdout), self._logs.pass_on(self.settings.node, process.stderr))
        code = await process.wait()
        self._process, self._handles_hangups = None, False
        self._idle.set()
        return code

    async def _read_output(self, stream: asyncio.StreamReader) -> None:
        """Read the node's standard output."""
        async for line in stream:
            sentence = line.decode().strip()
            if sentence == DRAINED:
                self._idle.set()
                if not self._stop_requested.is_set():
                    # Only this node was signalled: let it exit and restart it.
                    self.release()
            elif READY in sentence:
                self.greeting, self._handles_hangups = sentence, True
                self.ready.set()


class Processes(Collector):
    """All nodes of this machine."""

    def __init__(self, nodes: Sequence[ServerSettings]) -> None:
        logs = LogMerger()
        self.secret = secrets.token_hex(16)
        """Lets the nodes trust the principal that the supervisor names in an HTTP request."""
        self.each = [NodeProcess(node, logs, self.secret) for node in nodes]
        self._keeping: list[asyncio.Future[None]] = []

    def start(self) -> None:
        """Start the nodes."""
        self._keeping = [asyncio.ensure_future(each.keep()) for each in self.each]

    def collect(self) -> Iterable[Metric]:
        """Return the supervisor's own metrics."""
        running = GaugeMetricFamily("tallymq_process_running", "1 where the node has a process now", labels=["node"])
        starts = CounterMetricFamily("tallymq_process_starts", "Processes started for the node", labels=["node"])
        for each in self.each:
            running.add_metric([each.settings.node], float(each.is_running))
            starts.add_metric([each.settings.node], each.starts)
        return running, starts

    async def wait(self) -> None:
        """Return once no node is running or will be restarted."""
        await asyncio.gather(*self._keeping)

    async def stop(self, drain_s_max: float) -> None:
        """Drain all nodes, then let them exit."""
        await wait_up_to(drain_s_max + LAST_S_MAX, asyncio.gather(*(each.drain() for each in self.each)))
        for each in self.each:
            each.release()
        await asyncio.wait(self._keeping, timeout=LAST_S_MAX)
        for each in self.each:
            each.kill()
        await self.wait()


def supervise(settings: ServerSettings) -> int:
    """Run the nodes of this machine until told to stop; return the exit code as a node does."""
    try:
        nodes = nodes_of(settings)
        with held(settings.data):
            check_may_start(settings.data, settings.node)
            # Check before the directory is created, because its ports cannot change afterwards.
            asyncio.run(_refuse_taken_ports(settings, nodes))
            return asyncio.run(_run(settings, prepare(settings)))
    except (SettingsError, DirectoryUnusable) as error:
        complain(str(error))
        return USAGE
    except (StartFailedError, DirectoryRefused, OSError) as error:
        complain(str(error))
        return FAILURE


async def _refuse_taken_ports(settings: ServerSettings, nodes: Sequence[ServerSettings]) -> None:
    for key in http_keys(settings):
        await refuse_unusable_address(getattr(settings, key), key)
    for node in nodes:
        for key in (*client_keys(node), "listen_peers", "listen_metrics"):
            await refuse_unusable_address(node.value(key), key)


async def _run(settings: ServerSettings, nodes: Sequence[ServerSettings]) -> int:
    stop = asyncio.Event()
    stop_on_signals(stop)
    processes, reloader = Processes(nodes), Reloader(settings)

    def reload() -> None:
        reloader.request()
        for each in processes.each:
            each.reload()

    reload_on_hangup(reload)
    aggregator = PageAggregator({node.node: node.listen_metrics for node in nodes}, processes)
    requests = http_requests_within(settings, raise_file_limit(FILES_PER_HTTP_REQUEST * settings.http_requests_max))
    proxy = Proxy([node.listen_metrics for node in nodes], processes.secret, requests)
    http = HttpFront(settings, Pages(aggregator.metrics, aggregator.health), requests, proxy=proxy)
    await http.bind()
    http.follow_certificates(reloader.server)
    reloader.start()
    processes.start()
    greeting = asyncio.ensure_future(_greet(processes.each, http.api_url))
    greeting.add_done_callback(log_if_unprinted)
    ended, stopping = asyncio.ensure_future(processes.wait()), asyncio.ensure_future(stop.wait())
    await asyncio.wait({ended, stopping}, return_when=asyncio.FIRST_COMPLETED)
    greeting.cancel()
    if not stop.is_set():
        ended.result()
        complain("no node can be started: see their errors above")
    else:
        log.info("stopping", nodes=len(nodes), drain_ms_max=settings.drain_ms_max)
        await processes.stop(settings.drain_ms_max / 1_000)
        log.info("stopped", nodes=len(nodes))
    reloader.stop()
    await http.stop(LAST_S)
    return OK if stop.is_set() else USAGE


async def _greet(processes: Sequence[NodeProcess], api_url: str = "") -> None:
    """Print that all nodes are ready. If that takes long, first print which are not."""
    ready = asyncio.gather(*(each.ready.wait() for each in processes))
    await wait_up_to(READY_S_MIN + READY_S_EACH * len(processes), asyncio.shield(ready))
    missing = [each.settings.node for each in processes if not each.ready.is_set()]
    if missing:
        say(f"TallyMQ waits for {', '.join(missing)} to be ready; if this persists, see their logs.")
        await ready
    places = ", ".join(str(each.settings.listen) for each in processes)
    next_command = processes[0].greeting.partition(NEXT)[2]
    say(f"TallyMQ: {len(processes)} nodes are ready on {places}. {NEXT}{next_command}{api_line(api_url)}")
