"""Runs `tallymq` in this process, which saves a start for each command."""

import contextlib
import io
import json
import os
import tempfile
from unittest import mock

import tallymq.cli
from tests.support.waiting import wait_for

JSON_LINES = {("message", "tail"), ("message", "consume"), ("message", "find")}


def succeeds(code: int, _printed: object) -> bool:
    return code == 0


class Cli:
    def __init__(self, server: str, credential: str = "", forwarding: str = "auto") -> None:
        self.server, self.credential, self.forwarding = server, credential, forwarding

    def call(self, *words: str) -> tuple[int, object]:
        """Return the exit code and the JSON that was printed, or else the JSON error."""
        errors, code = io.StringIO(), None
        with (
            mock.patch.dict(os.environ, {"TALLYMQ_CREDENTIAL": self.credential, "TALLYMQ_FORWARDING": self.forwarding}),
            tempfile.TemporaryFile("w+") as out,
            contextlib.redirect_stdout(out),
            contextlib.redirect_stderr(errors),
        ):
            try:
                tallymq.cli.main(["--server", self.server, "-o", "json", *words])
            except SystemExit as end:
                code = end.code
            out.seek(0)
            text = out.read()
        if code == 0 and words[:2] in JSON_LINES:
            return code, [json.loads(line) for line in text.splitlines()]
        error = next((line for line in errors.getvalue().splitlines() if line.startswith('{"error"')), "null")
        return code, json.loads(text or error)

    def repeat(self, line: str, *more: object, until) -> tuple[int, object]:
        """Repeat a command until its exit code and its output satisfy `until`."""
        results = []

        def attempt():
            results.append(self.call(*line.split(), *map(str, more)))
            return until(*results[-1])

        try:
            wait_for(f"tallymq {line}", attempt, pause_s=0.2)
        except TimeoutError as error:
            error.add_note(f"its last result: {results[-1]}")
            raise
        return results[-1]

    def run(self, line: str, *more: object, until=lambda _printed: True):
        """Repeat a command until it succeeds and its output satisfies `until`, and return that output."""
        return self.repeat(line, *more, until=lambda code, printed: code == 0 and until(printed))[1]
