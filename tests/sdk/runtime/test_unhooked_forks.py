"""An AsyncTally notices a fork that ran none of Python's hooks."""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.long, pytest.mark.needs_fork]

PROGRAM = """
import asyncio, ctypes, os, signal
from tallymq import AsyncTally, ForkedHandleError

unused = AsyncTally(URL)
used = AsyncTally(URL)
asyncio.new_event_loop().run_until_complete(used.publish(TOPIC, "parent"))

async def child():
    await unused.publish(TOPIC, "child")
    try:
        await used.publish(TOPIC, "refused")
    except ForkedHandleError:
        os._exit(0)
    os._exit(1)

if ctypes.PyDLL(None).fork() == 0:
    signal.alarm(60)
    asyncio.run(child())
os._exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""


def test_only_an_unused_async_client_works_in_the_child(cluster, topic):
    program = f"URL = {cluster.url!r}\nTOPIC = {topic!r}\n{PROGRAM}"
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stderr
