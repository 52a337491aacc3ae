"""`tallymq node add --host`: the folder of a new machine, like those of `tallymq cluster init`."""

import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path, PurePosixPath
from typing import Any

from tallymq._shared.cluster.joining import inherited_settings, is_loopback, is_wildcard, public_fronts
from tallymq._shared.cluster.survey import Survey
from tallymq._transport.dial import split_address
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.machines import (
    CERTIFICATES,
    DROP_IN,
    HTTP_OFFSET,
    PEER_OFFSET,
    Machine,
    drop_in,
    drop_in_advice,
    parse_machine,
    toml_lines,
)
from tallymq.proto.node_setup import TOKEN_FILE

CA_KEY = "ca-key.pem"
_WITH_PORT = re.compile(r"([^:]*|\[.*\]):[0-9]+")


@dataclass(frozen=True)
class NodeFolder:
    """The files of a node that joins at its first start. `config_dir` is the folder's path on the new machine."""

    machine: Machine
    peer_settings: Mapping[str, Any]
    members: list[dict[str, str]]
    config_dir: PurePosixPath
    ca_key: bytes

    def write(self, folder: Path) -> None:
        """Write all but the token. Raises OSError."""
        (folder / CERTIFICATES).mkdir(mode=0o700, parents=True)
        sections = [toml_lines(self._settings()), *(f"[[members]]\n{toml_lines(each)}" for each in self.members)]
        (folder / "node.toml").write_text("\n".join(sections), encoding="utf-8")
        if unit := drop_in(self.config_dir, self.peer_settings["data"]):
            (folder / DROP_IN).write_text(unit, encoding="utf-8")
        if self.ca_key:
            _write_secret(folder / CERTIFICATES / CA_KEY, self.ca_key)

    def instructions(self, folder: Path) -> Iterator[str]:
        """Yield what the operator does next."""
        peer, own = self.peer_settings, self._settings()
        start = shlex.join(("tallymqd", "--config", str(self.config_dir / "node.toml")))
        yield f"Copy {folder} to {self.config_dir} on {self.machine.host}, and start the systemd unit or run: {start}"
        if drop_in(self.config_dir, peer["data"]):
            yield drop_in_advice(peer["data"])
        for key, value in peer.items():
            if key not in own:
                yield f"If the node needs `{key}`, set it in node.toml first. A peer has {value}."
            elif key != "data" and str(value).startswith("/") and value not in self._issued():
                yield f"First put the file for `{key}` at {value}, as on the other machines."
        if own.get("server_certificate") not in (None, own.get("peer_certificate")):
            yield "If another CA signed the nodes' `server_certificate`, give the first start --tls-ca."
        if peer.get("client_certificate_required"):
            yield "The cluster requires client certificates, so give the first start --tls-cert and --tls-key."
        secrets = "the CA's key and the join token" if self.ca_key else "the join token"
        yield f"Guard the folder: it holds {secrets}."

    def _settings(self) -> dict[str, object]:
        issued = self._issued()
        settings: dict[str, object] = {"node": self.machine.node, "joins": True, "advertise": self.machine.address()}
        for key, value in self.peer_settings.items():
            if not key.startswith(("listen", "advertise")):
                settings[key] = issued.get(str(value), value)
        # Set one by one, because a peer may keep its certificate and its key in one file.
        settings |= self._peer_files()
        if self.peer_settings.get("server_key") in issued:
            settings |= {"server_key": settings["peer_key"], "server_certificate": settings["peer_certificate"]}
        if self.ca_key:
            settings["peer_ca_key"] = str(self.config_dir / CERTIFICATES / CA_KEY)
        return settings | self._listeners()

    def _peer_files(self) -> dict[str, str]:
        """Return the files that the node gets by joining, by setting."""
        node = self.machine.node
        names = {"peer_certificate": f"{node}.pem", "peer_key": f"{node}-key.pem", "peer_ca": "ca.pem"}
        folder = self.config_dir / CERTIFICATES
        return {key: str(folder / name) for key, name in names.items() if key in self.peer_settings}

    def _issued(self) -> dict[str, str]:
        """Return the same files, by the peer's path for each."""
        return {self.peer_settings[key]: path for key, path in self._peer_files().items()}

    def _listeners(self) -> dict[str, str]:
        machine, peer = self.machine, self.peer_settings
        http_port = split_address(peer["listen"])[1] + HTTP_OFFSET
        offsets = {"listen": 0, "listen_peers": PEER_OFFSET}
        for key, port in public_fronts(peer).items():
            offsets[key] = HTTP_OFFSET if port == http_port else port - machine.port
        listeners = {key: value for key, value in peer.items() if key.startswith("listen") and is_loopback(value)}
        for key, offset in offsets.items():
            listeners[key] = machine.listener(offset) if is_wildcard(peer[key]) else machine.address(offset)
        return listeners


def plan_folder(cluster_view: Survey, node: str, host: str, config_dir: PurePosixPath, ca_key: bytes) -> NodeFolder:
    """Return the folder for the node `node` at HOST[:PORT]. Raises Failure, UsageError."""
    machine = parse_machine(f"{node}={host}", 0)
    peer = inherited_settings(cluster_view)
    if not peer:
        raise _refusal("No node reports its settings.", "Leave out --host.")
    if is_loopback(peer["listen_peers"]):
        raise _refusal("The cluster listens on loopback, where no other machine reaches it.", "Leave out --host.")
    if not _WITH_PORT.fullmatch(host):
        machine = replace(machine, port=split_address(peer["listen"])[1])
    others = [each for each in cluster_view.addresses.values() if each.node != node and each.peer_address]
    for other in others:
        if machine.conflicts_with(other.client_address):
            command = f"tallymq node replace {other.node} {other.node}"
            hint = f"To use that machine again, run `{command}`, and start the node with an empty data directory."
            raise _refusal(f"{host} is the machine of {other.node}.", hint)
    # The new node asks the members in this order, and a dead one costs it a timeout.
    others.sort(key=lambda each: (bool(cluster_view.node(each.node).silent), each.node))
    members = [{"node": each.node, "peer": each.peer_address, "client": each.client_address} for each in others]
    members.append({"node": node, "peer": machine.address(PEER_OFFSET), "client": machine.address()})
    return NodeFolder(machine, peer, members, config_dir, ca_key)


def write_token(folder: Path, token: str) -> None:
    """Complete a folder. Raises OSError."""
    _write_secret(folder / TOKEN_FILE, f"{token}\n".encode())


def _write_secret(path: Path, content: bytes) -> None:
    path.touch(mode=0o600)
    path.write_bytes(content)


def _refusal(message: str, hint: str) -> Failure:
    return Failure(Exit.REFUSED, message, hint=hint, definite=True)
