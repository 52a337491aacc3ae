"""Keeps the result of each slow build step in build/hosts, under a name that changes with the step's inputs."""

import hashlib
import os
import shutil
import subprocess
import time
from pathlib import Path

from tests.support.paths import ROOT

CACHE = ROOT / "build/hosts"
STEP_TIMEOUT_S = 3600
# A step that is interrupted leaves no process and no mount behind.
CONTAINED = ("unshare", "--mount", "--pid", "--kill-child", "--mount-proc")


def build_step(name, script, *arguments, inputs=()):
    """Run a bash script in the project's root, unless its result is cached. Return the folder of the result.

    The script fills the folder $OUT. The step runs again, and its earlier result is deleted, when the script, its
    arguments or the content of the files and folders in `inputs` change.
    """
    folder = CACHE / name / _key([script, *arguments], inputs)
    finished = folder.with_suffix(".finished")
    if finished.exists():
        return folder
    shutil.rmtree(folder.parent, ignore_errors=True)
    folder.mkdir(parents=True)
    log = folder.with_suffix(".log")
    command = [*CONTAINED, "bash", "-euo", "pipefail", "-c", script, name, *arguments]
    # Source distributions expect their own folder on Python's path.
    variables = {**os.environ, "OUT": str(folder), "PYTHONSAFEPATH": ""}
    began = time.monotonic()
    with log.open("w") as output:
        ran = subprocess.run(
            command,
            cwd=ROOT,
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            timeout=STEP_TIMEOUT_S,
        )
    assert ran.returncode == 0, f"The step {name} failed. {log} ends with:\n{log.read_text()[-3_000:]}"
    finished.touch()
    print(f"Built {name} in {time.monotonic() - began:.0f} s", flush=True)
    return folder


def _key(words, inputs):
    digest = hashlib.sha256(repr([str(word) for word in words]).encode())
    for path in map(Path, inputs):
        digest.update(_fingerprint(path))
    return digest.hexdigest()[:16]


def _fingerprint(path):
    if path.is_relative_to(CACHE):
        # The path of another step's result has that step's key, so there is no need to read gigabytes.
        return bytes(path)
    if path.is_dir():
        children = sorted(child for child in path.iterdir() if child.name != "__pycache__")
        content = b"".join(map(_fingerprint, children))
    else:
        content = path.read_bytes()
    return hashlib.sha256(f"{path.name} {path.stat().st_mode:o} ".encode() + content).digest()
