"""`tallymq certs`: a CA, and certificates for nodes, gateways and clients."""

import ipaddress
import re
from pathlib import Path
from typing import TYPE_CHECKING

import click

from tallymq._base.optional import load
from tallymq.cli.command import Command, Run, pass_run
from tallymq.cli.exits import Exit
from tallymq.cli.failure import Failure
from tallymq.cli.printer import Column
from tallymq.exceptions import ConfigurationError

if TYPE_CHECKING:
    from tallymq.cli.authority import Authority

NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,62}[A-Za-z0-9])?\Z")
HOST = re.compile(r"(\*\.)?[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?\Z")
CA_NAME = "ca"
KEY_BYTES_MAX = 64 << 10


@click.command(
    cls=Command,
    examples=(
        "tallymq certs node1 node2 node3 operator",
        "tallymq certs node4 --out certs --san node4.example.com --san 10.0.0.4",
        "tallymq certs --gateway gateway1 --san mq.example.com",
    ),
)
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--out", type=click.Path(file_okay=False, path_type=Path), default=Path("certs"), show_default=True,
              help="Directory for the files; made if it is missing.")  # fmt: skip
@click.option("--san", "hosts", multiple=True, metavar="HOST", help="A further host name or address; may be repeated.")
@click.option("--days", type=click.IntRange(1, 825), default=365, show_default=True, help="How long they are valid.")
@click.option("--force", is_flag=True, help="Replace certificates of these names. The CA is never replaced.")
@click.option("--gateway", is_flag=True, help="Make certificates for gateways, which may act for any client.")
@click.option("--node-of", metavar="CLUSTER", default="", help="Mark them as nodes of this cluster, as joining does.")
@pass_run
def certs(
    run: Run,
    names: tuple[str, ...],
    out: Path,
    hosts: tuple[str, ...],
    days: int,
    force: bool,
    gateway: bool,
    node_of: str,
) -> None:
    """Make a CA, once, and a certificate for each NAME (a node, a client or a gateway).

    Writes ca.pem, ca-key.pem, and NAME.pem, NAME-key.pem for each; keys are readable by you alone. Each certificate is
    for its NAME, localhost, 127.0.0.1, ::1 and every --san. A CA that is there already is used again, so that a node
    can be added later. Guard ca-key.pem, or use your own CA.
    """
    check_names(names, hosts)
    if node_of and (gateway or not NAME.match(node_of)):
        raise click.UsageError("--node-of takes the name of a cluster, and does not apply to --gateway.")
    taken = [path for name in names for path in (out / f"{name}.pem", out / f"{name}-key.pem") if path.exists()]
    if taken and not force:
        raise Failure(
            Exit.REFUSED,
            f"{taken[0]} exists; nothing was written.",
            hint="Choose another --out, or pass --force to replace it.",
            definite=True,
        )
    authority = open_authority(out)
    written = [authority.issue(name, hosts, days, node_of, is_gateway=gateway) for name in dict.fromkeys(names)]
    items = [
        {"name": name, "certificate": str(certificate), "key": str(key), "ca": str(authority.certificate_path)}
        for name, certificate, key in written
    ]
    columns = (Column("NAME", "name"), Column("CERTIFICATE", "certificate"), Column("KEY", "key"), Column("CA", "ca"))
    run.printer.list(items, columns, "")
    if authority.is_new:
        run.printer.say(f"Created a CA in {out}. Anyone with {authority.key_path} can make certificates.")


def check_names(names: tuple[str, ...], hosts: tuple[str, ...]) -> None:
    """Raise UsageError unless certificates can have these common names and hosts."""
    for name in names:
        if not NAME.match(name) or name == CA_NAME or name.endswith("-key"):
            raise click.UsageError(
                f"{name!r} cannot be a name here: 1 to 64 letters, digits, dots, underscores and hyphens, "
                f"not '{CA_NAME}' and not ending in '-key'."
            )
    for host in hosts:
        if not (HOST.match(host) or _is_ip(host)):
            raise click.UsageError(f"{host!r} is neither a host name nor an IP address.")


def _is_ip(text: str) -> bool:
    try:
        ipaddress.ip_address(text)
    except ValueError:
        return False
    return True


def open_authority(directory: Path) -> Authority:
    """Load the directory's CA, or create one. Raises Failure."""
    _require_cryptography("Making certificates")
    from tallymq.cli.authority import Authority

    try:
        return Authority.open(directory)
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{error.filename or directory}: {error.strerror}.", definite=True) from error


def read_ca_key(path: Path, bundle: str) -> bytes:
    """Return the content of a file with the key of a CA in the PEM text `bundle`. Raises Failure."""
    _require_cryptography("Checking the CA's key")
    from tallymq.cli.authority import is_key_of

    try:
        with path.open("rb") as file:
            key = file.read(KEY_BYTES_MAX)
    except OSError as error:
        raise Failure(Exit.FAILURE, f"{path}: {error.strerror}.", definite=True) from error
    if not is_key_of(key, bundle):
        hint = "Give the ca-key.pem that `tallymq cluster init` wrote, or the `peer_ca_key` of a node."
        raise Failure(Exit.REFUSED, f"{path} is not the key of this cluster's CA.", hint=hint, definite=True)
    return key


def _require_cryptography(purpose: str) -> None:
    try:
        # A plain client installs without cryptography.
        load("cryptography.x509", "Certificate", purpose=purpose, install="cryptography")
    except ConfigurationError as error:
        raise Failure(Exit.FAILURE, f"{error.message} Nothing was written.", hint=error.hint, definite=True) from error
