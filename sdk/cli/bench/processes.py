"""The processes that offer the load of `tallymq bench`."""

import json
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from tallymq.cli.bench.load.offer import FAILURES_MAX, Offer
from tallymq.cli.bench.load.result import Result, joined
from tallymq.cli.exits import Exit, exit_of_status
from tallymq.cli.failure import Failure
from tallymq.proto.refusals import BY_NAME

START_S = 60.0
"""Allowance for a process's startup, on top of its measuring time."""
STOP_S = 10.0


def measure(offers: Sequence[Offer]) -> Result:
    """Run one load process per offer, all at once. Raises Failure if one fails or too many operations do."""
    first = offers[0]
    started: list[subprocess.Popen[str]] = []
    longest_s = START_S + first.warm_up_s + first.seconds + 2 * first.timeout_s
    watchdog = threading.Timer(longest_s, _kill, [started])
    watchdog.daemon = True
    try:
        watchdog.start()
        started += (_start() for _ in offers)
        for process, offer in zip(started, offers, strict=True):
            _send_offer(process, offer)
        summaries = [_read_result(process) for process in started]
    finally:
        watchdog.cancel()
        _end(started, first.timeout_s)
    result = joined(summaries, closed=first.rate == 0)
    if any(sum(summary["failures"].values()) >= FAILURES_MAX for summary in summaries) or not result.operations:
        names = ", ".join(f"{count} x {name}" for name, count in result.failures.most_common())
        raise Failure(
            Exit.UNAVAILABLE if result.failures else Exit.FAILURE,
            f"Timed out: {names or 'no operation ended in time'}.",
            hint=f"The last error: {result.last_failure}" if result.last_failure else "Increase --duration.",
        )
    return result


def _start() -> subprocess.Popen[str]:
    """Start a load process in its own session, so that Ctrl-C reaches only this program, which then stops it."""
    command = [sys.executable, "-P", "-m", "tallymq.cli.bench.load"]
    pipe = subprocess.PIPE
    return subprocess.Popen(  # noqa: S603 - this program itself, with words of ours
        command, stdin=pipe, stdout=pipe, text=True, encoding="utf-8", start_new_session=True
    )


def _kill(started: Sequence[subprocess.Popen[str]]) -> None:
    for process in started:
        process.kill()


def _send_offer(process: subprocess.Popen[str], offer: Offer) -> None:
    assert process.stdin is not None
    try:
        with process.stdin:
            process.stdin.write(json.dumps(asdict(offer)) + "\n")
    except BrokenPipeError:
        # It has exited; its error is read later.
        return


def _read_result(process: subprocess.Popen[str]) -> Mapping[str, Any]:
    """Return a process's result. Raises Failure with its error if there is none."""
    assert process.stdout is not None
    last = ""
    for line in process.stdout:
        last = line
    try:
        reported: Mapping[str, Any] = json.loads(last)
    except ValueError:
        raise Failure(Exit.FAILURE, f"The load generator ended with {process.wait()} and no result.") from None
    if "error" in reported:
        error = reported["error"]
        known = BY_NAME.get(error["name"])
        otherwise = Exit.UNAVAILABLE if error["retryable"] else Exit.REFUSED
        raise Failure(
            exit_of_status(known.status) if known else otherwise,
            error["message"],
            code=error["code"],
            name=error["name"],
            hint=error["hint"],
            retryable=error["retryable"],
        )
    return reported


def _end(started: Sequence[subprocess.Popen[str]], timeout_s: float) -> None:
    """Stop the processes that still run, and kill those that do not exit in time."""
    for process in started:
        if process.poll() is None:
            process.terminate()
    for process in started:
        try:
            process.wait(timeout_s + STOP_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        if process.stdout is not None:
            process.stdout.close()
