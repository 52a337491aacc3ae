"""Drives RocketMQ's official clients. Each language has a small program that obeys the same JSON lines.

A program takes its configuration as an argument, and answers each command with `{"reply": ...}` or `{"error": ...}`. It
also prints `{"checked": message}` when its checker is asked, and `{"pushed": message}` when a listener gets a message.
The checker commits a body that starts with "commit", rolls back "rollback", and otherwise does not know; that of a
`survivor` commits everything. A listener fails on a body that starts with "fail".
"""

import json
import os
import queue
import subprocess
import sys
import threading
from functools import cache
from pathlib import Path

from tests.support.programs import program_path
from tests.support.toolchains import QUICK_JVM, ROOT, class_path, compile_maven, exclusive, install_npm, run

HERE = Path(__file__).parent
SECONDS = 90
REMOTING = ("java4", "java5")
"""The Java clients of the remoting protocol, 4.9.8 and 5.5.1. Go's uses it too, and the other programs gRPC."""


class ClientError(Exception):
    """The client raised an exception."""


@cache
def command_of(language: str, is_built: bool = False) -> list[str]:
    """Build a program and return its command. `is_built` spares a Java remoting client Maven, which needs a network."""
    if language == "java":
        return [program_path("java"), *QUICK_JVM, "-cp", compile_maven(HERE / "java"), "Driver"]
    if language in REMOTING:
        classes = (class_path if is_built else compile_maven)(HERE / "remoting" / language)
        options = ("-Xmx128m", "-Dcom.rocketmq.remoting.client.connect.timeout=30000")
        return [program_path("java"), *QUICK_JVM, *options, "-cp", classes, "Driver"]
    if language == "go":
        program = ROOT / "build" / "rocketmq-go-driver"
        with exclusive("go"):
            run(HERE / "remoting" / "go", "go", "build", "-buildvcs=false", "-o", str(program), ".")
        return [str(program)]
    if language == "node":
        install_npm(HERE / "node")
        return [program_path("node"), str(HERE / "node" / "driver.js")]
    return [sys.executable, "-P", str(HERE / "python_driver.py")]


class Driver:
    """One process. `configuration` has endpoints, and may have tls, namespace, key_id and secret.

    The Python client also takes `ca`, the authority that it trusts, and `timeout_s`. The Java remoting clients take
    `interval_ms` and `commit_interval_ms`.
    """

    def __init__(self, language: str, home: Path, is_built: bool = False, **configuration) -> None:
        configuration = {"tls": False, "namespace": "", "key_id": "", "secret": "", **configuration}
        self._lines = {kind: queue.Queue() for kind in ("reply", "checked", "pushed")}
        self._errors = home / "stderr.txt"
        # The clients write their logs into the home directory.
        environment = {**os.environ, "HOME": str(home), "JAVA_TOOL_OPTIONS": f"-Duser.home={home}"}
        with self._errors.open("ab") as errors:
            self._process = subprocess.Popen(
                [*command_of(language, is_built), json.dumps(configuration)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                env=environment,
                text=True,
            )
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def __enter__(self) -> Driver:
        return self

    def __exit__(self, *_) -> None:
        self.kill()

    def __call__(self, operation: str, **arguments):
        print(json.dumps({"operation": operation, **arguments}), file=self._process.stdin, flush=True)
        line = self._lines["reply"].get(timeout=SECONDS)
        assert line is not None, f"the driver has ended:\n{self._errors.read_text()[-3_000:]}"
        if "error" in line:
            raise ClientError(line["error"])
        return line["reply"]

    def next(self, event: str, topic: str) -> dict:
        """Return the next message of this topic that was checked or pushed, passing over those of other topics."""
        while (message := self._lines[event].get(timeout=SECONDS)[event])["topic"] != topic:
            pass
        return message

    def printed(self, event: str) -> list[dict]:
        """Return the messages that were checked or pushed since the last look."""
        # A reply follows everything that was printed before it.
        self("flush")
        return self.arrived(event)

    def arrived(self, event: str) -> list[dict]:
        """Like `printed`, but without waiting for what is on its way, so it is safe beside another thread's command."""
        return [self._lines[event].get()[event] for _ in range(self._lines[event].qsize())]

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()
        self._process.stdin.close()
        self._process.stdout.close()

    def _read(self) -> None:
        for text in self._process.stdout:
            if text.startswith("{") and text.endswith("\n"):
                line = json.loads(text)
                self._lines[next((each for each in ("checked", "pushed") if each in line), "reply")].put(line)
        self._lines["reply"].put(None)
