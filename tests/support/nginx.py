"""nginx in front of nodes or gateways."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import free_port
from tests.support.programs import listening, program_path

_TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@contextmanager
def grpc_proxy(folder: Path, upstream: str, directives: str = "") -> Iterator[str]:
    """Pass plaintext gRPC to HOST:PORT, with nginx's defaults and these directives. Yield the proxy's address."""
    port = free_port()
    server = f"server {{ listen 127.0.0.1:{port} http2; {directives} location / {{ grpc_pass {upstream}; }} }}"
    with nginx(folder, server, port):
        yield f"127.0.0.1:{port}"


@contextmanager
def nginx(folder: Path, http: str, port: int) -> Iterator[None]:
    """Run nginx with this content of the `http` block, which listens on `port`."""
    home = folder / f"nginx-{port}"
    home.mkdir()
    paths = "".join(f"{kind}_temp_path {home / kind};\n" for kind in _TEMPORARY)
    text = (
        f"daemon off; master_process off; pid {home / 'pid'}; events {{}}\nhttp {{ access_log off;\n{paths}{http}}}\n"
    )
    (home / "nginx.conf").write_text(text, "utf-8")
    with listening([program_path("nginx"), "-p", home, "-e", "stderr", "-c", "nginx.conf"], port, home / "log.txt"):
        yield
