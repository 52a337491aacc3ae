"""A client cannot inject lines into a node's log."""

import json
import signal
import socket
from pathlib import Path

import pytest

from tests.support.service.program import program
from tests.support.service.running import SECONDS

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS, PING, GOAWAY = 4, 6, 7
FORGED = b'\n{"event": "the node stopped: disk lost", "level": "error"}\n\x1b[2J\xff'


def frame(kind: int, payload: bytes) -> bytes:
    return len(payload).to_bytes(3, "big") + bytes((kind, 0)) + bytes(4) + payload


@pytest.mark.long
def test_client_input_cannot_inject_log_lines(tmp_path: Path) -> None:
    said = tmp_path / "said.txt"
    with said.open("wb") as log, program(tmp_path, errors=log) as running:
        host, _, port = running.address.rpartition(":")
        with socket.create_connection((host, int(port)), timeout=SECONDS) as stranger:
            goaway = frame(GOAWAY, bytes(4) + (99).to_bytes(4, "big") + FORGED)
            stranger.sendall(PREFACE + frame(SETTINGS, b"") + goaway + frame(PING, b"has read"))
            answer = b""
            # Whether the node answers or disconnects, it has read the earlier bytes.
            while b"has read" not in answer and (more := stranger.recv(4_096)):
                answer += more
        running.process.send_signal(signal.SIGTERM)
        assert running.process.wait(SECONDS) == 0
    lines = said.read_bytes().splitlines()
    assert lines
    assert not [line for line in lines if b"disk lost" in line]
    assert all(json.loads(line)["timestamp"] for line in lines)
