"""Runs this checkout's programs as a container engine would run the image, with bubblewrap on a private network."""

import os
import signal
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from tests.deployment.files import ROOT, TIMEOUT_S, image_stage, output_of
from tests.support.network import Network
from tests.support.waiting import wait_for

USER, GROUP = map(int, image_stage()["USER"].split(":"))
SOURCES = [str(ROOT / name) for name in ("build", "proto", "raftlog", "sdk", "service", "txn")]
"""Mounted one by one, because the checkout itself may be closed to other users."""
SYSTEM = ("/usr", "/bin", "/lib", "/lib64", "/etc/ld.so.cache", sys.base_prefix, sys.prefix, *SOURCES)
PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin"
RETRY_S = 0.5


@dataclass
class Container:
    """`writable` and `read_only` map paths inside it to paths outside. `machine` is a command prefix of `Network`."""

    machine: tuple[str, ...]
    log: Path
    directory: str
    environment: dict[str, str] = field(default_factory=dict)
    writable: dict[str, Path] = field(default_factory=dict)
    read_only: dict[str, Path] = field(default_factory=dict)
    process: subprocess.Popen | None = None

    def start(self, *command):
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self._wrap(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def stop(self):
        """Send SIGTERM to process 1, which must exit cleanly."""
        if self.process.poll() is None:
            self.send_signal(signal.SIGTERM)
            assert self.process.wait(TIMEOUT_S) == 0

    def send_signal(self, number):
        psutil.Process(self.process.pid).children()[0].send_signal(number)

    def wait_until(self, what, look):
        """Wait for a condition, but fail at once if the container exits."""
        wait_for(what, lambda: self.process.poll() is not None or look(), TIMEOUT_S, RETRY_S)
        assert self.process.poll() is None, f"{self.log.stem} exited"

    def run(self, *command, stdin=""):
        ran = subprocess.run(self._wrap(command), input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S)
        print(self.log.stem, *command, f"-> {ran.returncode}", ran.stdout[-1_000:], ran.stderr, flush=True)
        return ran

    def shell(self, line, stdin=""):
        """Run a command line until it succeeds, as leaders may change at any time. Return its output."""

        def attempt():
            ran = self.run("bash", "-o", "pipefail", "-c", line, stdin=stdin)
            return ran if ran.returncode in (0, 2) else None  # A usage error is final.

        return output_of(wait_for(line, attempt, TIMEOUT_S, RETRY_S))

    def _wrap(self, command):
        words = [*self.machine, "bwrap", "--unshare-pid", "--as-pid-1", "--proc", "/proc", "--dev", "/dev"]
        system = {path: path for path in SYSTEM if os.path.exists(path)}
        for option, mounts in (("--ro-bind", system | self.read_only), ("--bind", self.writable)):
            for inside, outside in mounts.items():
                words += ["--dir", Path(inside).parent, option, outside, inside]
        words += ["--remount-ro", "/", "--chdir", self.directory, "--clearenv"]
        for name, value in {"PATH": PATH, "HOME": self.directory, **self.environment}.items():
            words += ["--setenv", name, value]
        return [*words, "setpriv", f"--reuid={USER}", f"--regid={GROUP}", "--clear-groups", *command]


class Engine:
    """Makes containers, their volumes and their host names. Use it only in a process that `ISOLATED` started."""

    def __init__(self, folder):
        self.folder = folder
        self.network = Network()
        self._hosts, self._no_hosts = folder / "hosts", folder / "no-hosts"
        for file in (self._hosts, self._no_hosts):
            file.write_text("127.0.0.1 localhost\n")
        self.operator = self.container("operator", directory="/operator")
        """The machine on which the reader of a runbook types."""
        self.operator.writable["/operator"] = self.volume("operator")

    def container(self, name, *aliases, directory=None):
        """Return a container that the others reach by these names. A name keeps its address."""
        if name not in self.network.addresses:
            with self._hosts.open("a") as hosts:
                print(self.network.add(name), *aliases or [name], file=hosts)
        directory = directory or image_stage()["WORKDIR"]
        log = self.folder / f"{name}.log"
        return Container(self.network.wrapper(name), log, directory, read_only={"/etc/hosts": self._hosts})

    def point(self, name, machines):
        """Let a further name resolve to the addresses of these machines."""
        before = self._hosts.read_text()
        lines = [line for line in before.splitlines() if line.strip() and line.split()[1:] != [name]]
        lines += [f"{self.network.addresses[machine]} {name}" for machine in machines]
        # In place and never empty, because running containers have the file mounted.
        with self._hosts.open("r+") as hosts:
            hosts.write("\n".join([*lines, ""]).ljust(len(before), "\n"))

    def volume(self, name):
        """Return a directory of the image's user, which is empty at first."""
        path = self.folder / name
        path.mkdir(exist_ok=True)
        os.chown(path, USER, GROUP)
        return path

    def forward_ports(self, container):
        """Give the operator a container's ports on localhost, and no name of any other."""
        self.operator.machine = container.machine
        self.operator.read_only["/etc/hosts"] = self._no_hosts
