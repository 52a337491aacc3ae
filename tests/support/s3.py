"""An S3 server on loopback."""

import os
import socket
import subprocess
from contextlib import contextmanager

from tests.support.ports import free_port
from tests.support.waiting import wait_for

KEY, SECRET = "tests", "not-a-secret"


def use_endpoint(port, monkeypatch):
    """Set the environment so that clients use this port, and no other source of credentials."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "FSSPEC_", "RCLONE_"))]:
        monkeypatch.delenv(name)
    for name, value in {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ACCESS_KEY_ID": KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_DEFAULT_REGION": "us-east-1",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "no_proxy": "127.0.0.1",
    }.items():
        monkeypatch.setenv(name, value)


@contextmanager
def s3_server(folder, bucket, monkeypatch):
    """Serve one bucket to the clients of this process and its children."""
    port = free_port()
    (folder / bucket).mkdir(parents=True)
    use_endpoint(port, monkeypatch)

    def listens():
        assert server.poll() is None
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    options = ["--addr", f"127.0.0.1:{port}", "--auth-key", f"{KEY},{SECRET}", "--config", os.devnull]
    with subprocess.Popen(["rclone", "serve", "s3", folder, *options, "--log-file", f"{folder}.log"]) as server:
        try:
            wait_for("the S3 server", listens)
            yield
        finally:
            server.kill()
