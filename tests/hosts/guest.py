"""Boots a disk of `build_disk` in QEMU's software emulation, with one CPU, and runs commands in it."""

import shlex
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from tests.hosts.agent import Agent
from tests.support.waiting import wait_for

# In real time. The emulator is some thirty times slower than this machine, and yields to its other work.
TIMEOUT_S = 1_800
POLL_S = 0.5
# The emulator ends with the test's process, also if that is killed.
LAUNCHER = ("nice", "-n", "5", "setpriv", "--pdeathsig", "KILL")
# Westmere has the instructions that the wheels need, and lacks AVX, which is slow to emulate.
MACHINE = "-accel tcg,tb-size=1024 -cpu Westmere -smp 1 -nodefaults -display none -no-reboot -device virtio-rng-pci"
# With norandmaps, programs keep their addresses, so the emulator can reuse the code that it has translated.
KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 mitigations=off norandmaps nowatchdog"
BASH = ("/usr/bin/env", "--chdir=/srv", "HOME=/srv", "bash", "-euo", "pipefail", "-c")


@dataclass(frozen=True)
class Tap:
    """A tap device that exists in a network namespace, such as /proc/PID/ns/net. It is the guest's eth0."""

    name: str
    namespace: Path | str


class Guest:
    """A guest, which runs within `with`. It has no network card unless it is given a `tap`.

    Its writes go to an overlay in `folder`, so they outlast a reboot and never reach the cached disk.

    Its clock counts instructions, so that the load of this machine causes no timeout in the guest. The clock thus falls
    behind. A guest that shares certificates or leases with programs outside needs `has_real_clock`.
    """

    def __init__(self, disk, folder, *, memory_mib=4096, tap=None, has_real_clock=False, qemu_options=()):
        self.folder = folder
        self._qemu = None
        self._agent = None
        overlay = folder / "overlay.qcow2"
        create = ["qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", disk / "disk.raw", overlay]
        subprocess.run(create, check=True, timeout=TIMEOUT_S)
        self._command = [*LAUNCHER, "qemu-system-x86_64", *MACHINE.split(), "-m", str(memory_mib)]
        self._command += ["-kernel", disk / "kernel", "-initrd", disk / "initrd", "-append", KERNEL_OPTIONS]
        self._command += ["-drive", f"file={overlay},if=none,id=root,cache=unsafe", "-device", "virtio-blk,drive=root"]
        self._command += ["-serial", f"file:{folder}/console.log", "-device", "virtio-serial"]
        self._command += ["-chardev", f"socket,id=agent,path={folder}/agent,server=on,wait=off"]
        self._command += ["-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0", *qemu_options]
        if not has_real_clock:
            self._command += ["-icount", "shift=0"]
        if tap:
            self._command = ["nsenter", f"--net={tap.namespace}", *self._command]
            self._command += ["-netdev", f"tap,id=tap,ifname={tap.name},script=no,downscript=no"]
            self._command += ["-device", "virtio-net,netdev=tap,romfile="]

    def __enter__(self):
        try:
            self.boot()
        except BaseException:
            self.cut_power()
            raise
        return self

    def __exit__(self, *_):
        self.cut_power()

    def boot(self):
        """Start the emulator, and wait until systemd has started the enabled units."""
        self._qemu = subprocess.Popen(self._command, stdin=subprocess.DEVNULL)
        self._agent = Agent(self.folder / "agent", TIMEOUT_S)
        # It exits with 1 if a unit has failed, which is for the test to judge.
        self.attempt("systemctl is-system-running --wait")

    def reboot(self):
        self._agent.start("/usr/bin/systemctl", "poweroff")
        self._qemu.wait(TIMEOUT_S)
        self._agent.close()
        self.boot()

    def cut_power(self):
        if self._qemu:
            self._qemu.kill()
            self._qemu.wait()
        if self._agent:
            self._agent.close()

    def start(self, script):
        """Start a bash script as root in /srv. Return a function that waits for its `CompletedProcess`."""
        began = time.monotonic()
        pid = self._agent.start(*BASH, script)

        def finish(timeout_s=TIMEOUT_S):
            code, stdout, stderr = wait_for(script, lambda: self._agent.outcome(pid), timeout_s, POLL_S)
            took_s = time.monotonic() - began
            print(f"$ {script}\n{stdout[-2_000:]}{stderr[-2_000:]}-> {code} after {took_s:.0f} s", flush=True)
            return subprocess.CompletedProcess(script, code, stdout, stderr)

        return finish

    def attempt(self, script, timeout_s=TIMEOUT_S):
        """Run a script that may fail, and return its `CompletedProcess`."""
        return self.start(script)(timeout_s)

    def run(self, script, timeout_s=TIMEOUT_S):
        """Run a script that must succeed, and return its output."""
        ran = self.attempt(script, timeout_s)
        assert ran.returncode == 0, f"{script}\nexited with {ran.returncode}:\n{ran.stdout}{ran.stderr}"
        return ran.stdout.strip()

    def wait_until(self, script, timeout_s=120):
        """Repeat a script until it succeeds, and return the output. `timeout_s` is by the guest's clock."""
        once = f"bash -euo pipefail -c {shlex.quote(script)}"
        return self.run(f"until {once}; do ((SECONDS < {timeout_s})) || exit 1; sleep 1; done")

    def write(self, path, text):
        self._agent.write(path, text.encode())

    def copy_in(self, source, path):
        """Copy a file with its mode into an existing folder. That is slow, so give large files to `build_disk`."""
        self._agent.write(path, source.read_bytes())
        self.run(f"chmod {source.stat().st_mode & 0o777:o} {shlex.quote(path)}")
