"""A private network: a bridge and one network namespace per machine, with links that can be cut, lossy or slow.

Everything lives in the namespaces of a process started with `ISOLATED`. It disappears however that process exits, and
concurrent networks cannot interfere with each other.
"""

import subprocess
from collections.abc import Collection, Iterable
from pathlib import Path

SUBNET = "10.77.0"
OUTSIDE = f"{SUBNET}.254"
"""The address of the process that created the network."""
BRIDGE = "switch"
HOOKS = ("input", "output")
NAMESPACES = Path("/run/netns")

ISOLATED = ("unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc")
"""A command prefix that runs a program in new namespaces, so that its networks, mounts and children end with it."""


def run(*command: str) -> None:
    """Run a program. Raises RuntimeError with its output if it fails."""
    ran = subprocess.run(
        command, capture_output=True, text=True, timeout=60, stdin=subprocess.DEVNULL, check=False
    )  # fmt: skip
    if ran.returncode != 0:
        raise RuntimeError(f"{' '.join(command)}: {ran.stderr.strip() or ran.stdout.strip()}")


class Network:
    """Machines by name. Call it only in a process that `ISOLATED` started."""

    def __init__(self) -> None:
        self.addresses: dict[str, str] = {}
        self._namespaces: dict[str, str] = {}
        run("mount", "-t", "tmpfs", "none", "/run")
        NAMESPACES.mkdir()
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", BRIDGE, "type", "bridge")
        run("ip", "addr", "add", f"{OUTSIDE}/24", "dev", BRIDGE)
        run("ip", "link", "set", BRIDGE, "up")

    def add(self, name: str) -> str:
        """Add a machine to the network and return its address."""
        number = len(self.addresses) + 1
        self._namespaces[name] = name
        address, port = f"{SUBNET}.{number}", f"port{number}"
        run("ip", "netns", "add", name)
        run("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", port, "master", BRIDGE, "up")
        run("ip", "-n", name, "addr", "add", f"{address}/24", "dev", "eth0")
        for device in ("lo", "eth0"):
            run("ip", "-n", name, "link", "set", device, "up")
        self._inside(name, "nft", "add", "table", "inet", "faults")
        for hook in HOOKS:
            chain = f"{{ type filter hook {hook} priority 0; policy accept; }}"
            self._inside(name, "nft", f"add chain inet faults {hook} {chain}")
        self.addresses[name] = address
        return address

    def rename(self, name: str, to: str) -> None:
        """Reassign a machine to another node name."""
        for names in (self.addresses, self._namespaces):
            names[to] = names.pop(name)

    def wrapper(self, name: str) -> tuple[str, ...]:
        """Return the command prefix that runs a program on a machine. `ip netns exec` would keep all mounts busy."""
        return ("nsenter", f"--net={NAMESPACES / self._namespaces[name]}")

    def deafen(self, name: str, sources: Iterable[str]) -> None:
        """Drop all packets from `sources` to `name`."""
        for source in sources:
            self._inside(name, "nft", f"add rule inet faults input ip saddr {self.addresses[source]} drop")

    def cut(self, name: str, addresses: Iterable[str], ports: Collection[int] = ()) -> None:
        """Drop all packets between `name` and these addresses, or only those of these ports there."""
        hosts = ", ".join(addresses)
        for hook, end in zip(HOOKS, "sd", strict=True):
            only = f"tcp {end}port {{ {', '.join(map(str, ports))} }}" if ports else ""
            self._inside(name, "nft", f"add rule inet faults {hook} ip {end}addr {{ {hosts} }} {only} drop")

    def hide(self, name: str, port: int) -> None:
        """Drop all packets from outside the machines to one port of `name`."""
        self._inside(name, "nft", f"add rule inet faults input ip saddr {OUTSIDE} tcp dport {port} drop")

    def lose(self, name: str, percent: int) -> None:
        """Drop `percent` of the packets from other machines to `name`."""
        others = ", ".join(address for other, address in self.addresses.items() if other != name)
        rule = f"add rule inet faults input ip saddr {{ {others} }} numgen random mod 100 < {percent} drop"
        self._inside(name, "nft", rule)

    def slow(self, name: str, rate: str) -> None:
        """Limit the outgoing rate of `name`, queueing packets for at most 400 ms."""
        self._inside(name, "tc", "qdisc", "add", "dev", "eth0", "root", "tbf", "rate", rate, "burst", "32kbit",
                     "latency", "400ms")  # fmt: skip

    def heal(self) -> None:
        """Remove all network faults."""
        for name in self.addresses:
            self._inside(name, "nft", "flush", "table", "inet", "faults")
            subprocess.run(
                [*self.wrapper(name), "tc", "qdisc", "del", "dev", "eth0", "root"], capture_output=True, check=False
            )

    def _inside(self, name: str, *command: str) -> None:
        run(*self.wrapper(name), *command)
