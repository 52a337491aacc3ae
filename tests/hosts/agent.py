"""A client of QEMU's guest agent, which runs programs and writes files in a guest that has no network."""

import base64
import json
import socket

from tests.support.waiting import wait_for

CHUNK_BYTES = 1 << 20


class Agent:
    """One connection to the agent. A request waits while the guest boots, and fails once the emulator has ended."""

    def __init__(self, path, timeout_s):
        self._socket = socket.socket(socket.AF_UNIX)
        wait_for(f"the emulator to listen on {path}", lambda: self._socket.connect_ex(str(path)) == 0)
        self._socket.settimeout(timeout_s)
        self._answers = self._socket.makefile("rb")

    def close(self):
        self._answers.close()
        self._socket.close()

    def send(self, command, arguments=None):
        self._socket.sendall(json.dumps({"execute": command, "arguments": arguments or {}}).encode() + b"\n")

    def ask(self, command, arguments=None):
        self.send(command, arguments)
        line = self._answers.readline()
        assert line, "the emulator has ended"
        answer = json.loads(line)
        assert "return" in answer, f"{command}: {answer}"
        return answer["return"]

    def start(self, program, *arguments):
        """Start a program, and return its process id."""
        return self.ask("guest-exec", {"path": program, "arg": arguments, "capture-output": True})["pid"]

    def outcome(self, pid):
        """Return a program's exit code, standard output and standard error once, or None while it runs."""
        status = self.ask("guest-exec-status", {"pid": pid})
        if not status["exited"]:
            return None
        code = status["exitcode"] if "exitcode" in status else -status["signal"]
        stdout = base64.b64decode(status.get("out-data", "")).decode(errors="replace")
        stderr = base64.b64decode(status.get("err-data", "")).decode(errors="replace")
        return code, stdout, stderr

    def write(self, path, content):
        handle = self.ask("guest-file-open", {"path": path, "mode": "wb"})
        for start in range(0, len(content), CHUNK_BYTES):
            chunk = base64.b64encode(content[start : start + CHUNK_BYTES]).decode()
            self.ask("guest-file-write", {"handle": handle, "buf-b64": chunk})
        self.ask("guest-file-close", {"handle": handle})
