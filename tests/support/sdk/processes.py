"""Runs a piece of a test in another interpreter or in a forked child."""

import json
import os
import subprocess


def run_program(python, source, *arguments):
    ran = subprocess.run([python, "-c", source, *arguments], capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


def in_forked_child(work: object) -> int:
    """Run `work` in a forked child, and return 0 if it succeeded."""
    child = os.fork()
    if child == 0:
        try:
            work()
        except BaseException:  # noqa: BLE001 - the exit code says it
            os._exit(1)
        os._exit(0)
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
