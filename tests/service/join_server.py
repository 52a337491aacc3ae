"""A loopback server for the two calls by which a node joins, and the joining node."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import grpc

from tallymq.proto import admin_pb2
from tallymq.proto.admin_pb2_grpc import AdminServicer, add_AdminServicer_to_server
from tallymq.service.auth.authority import Authority, SigningRequest
from tallymq.service.auth.tokens import Token
from tallymq.service.bootstrap.calls import ClientFiles
from tallymq.service.bootstrap.joining import join, parse_join_arguments
from tests.cli.canned import Bare, Refuse
from tests.support import certificates

SECRET = bytes(range(100, 132))
MEMBERS = [("node-1", "127.0.0.1:7070", "127.0.0.1:7071"), ("node-4", "127.0.0.1:7470", "127.0.0.1:7471")]


@dataclass
class JoinServer(AdminServicer):
    """Serves the two calls that a joining node needs, and signs with a real CA."""

    authority: Authority | None
    refusals: list[Refuse | Bare] = field(default_factory=list)
    asked: list[admin_pb2.JoinRequest] = field(default_factory=list)
    spoil: Callable[[admin_pb2.JoinReply], None] = lambda reply: None
    address: str = ""
    authority_questions: int = 0

    def GetAuthority(self, request, context):
        self.authority_questions += 1
        return admin_pb2.GetAuthorityReply(authority=self.authority.pem.decode() if self.authority else "")

    def Join(self, request, context):
        self.asked.append(request)
        if self.refusals:
            refusal = self.refusals.pop(0)
            if isinstance(refusal, Bare):
                context.abort(refusal.code, refusal.details)
            context.abort_with_status(refusal.status())
        reply = admin_pb2.JoinReply(cluster="bank", node="node-4", shard_count=3)
        for node, client, peer in MEMBERS:
            reply.nodes.add(node=node, client_address=client, peer_address=peer)
        reply.settings.add(name="heartbeat_ms", value="200")
        reply.settings.add(name="unheard_of", value="1")
        if self.authority is not None:
            signed = SigningRequest.parse(request.certificate_request.encode())
            reply.certificate = self.authority.sign(signed, ["127.0.0.1"], "tallymq").decode()
            reply.authority = self.authority.pem.decode()
        self.spoil(reply)
        return reply


@contextmanager
def join_server(made: certificates.Authority | None, *, tls: bool = True) -> Iterator[JoinServer]:
    """Serve the join calls on loopback. With TLS, the server's certificate is signed by its CA."""
    served = JoinServer(Authority.open(made.path, made.key_path) if made else None)
    server = grpc.server(ThreadPoolExecutor(4), options=[("grpc.so_reuseport", 0)])
    add_AdminServicer_to_server(served, server)
    if made and tls:
        files = made.issue("node-1")
        pair = (files.key.read_bytes(), files.certificate.read_bytes())
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    else:
        port = server.add_insecure_port("127.0.0.1:0")
    served.address = f"127.0.0.1:{port}"
    server.start()
    try:
        yield served
    finally:
        server.stop(None).wait()


def token_of(made: certificates.Authority | None, *, tls: bool = True) -> Token:
    pin = Authority.open(made.path, made.key_path).fingerprint if made else b""
    return Token("node-4", SECRET, pin, is_tls=tls and bool(made))


def run(data: Path, address: str, token: Token, options: dict[str, str], files: ClientFiles | None = None) -> Path:
    given = {"data": str(data), "free_bytes_min": "0"} | options
    return join(parse_join_arguments(address, token.text, files or ClientFiles(), {}, given))


def content(data: Path) -> bytes:
    return b"".join(path.read_bytes() for path in sorted(data.rglob("*")) if path.is_file())
