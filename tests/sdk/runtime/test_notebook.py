"""The client in a notebook: a real kernel runs the cells in sequence while its event loop keeps running."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import nbformat
import pytest
from jupyter_client.kernelspec import KernelSpec
from jupyter_client.manager import AsyncKernelManager
from jupyter_core.utils import run_sync
from nbclient import NotebookClient

from tests.support.nodes import Cluster
from tests.support.sdk.transactions import received

pytestmark = pytest.mark.long

CELL_S = 300

BLOCKING = """
from tallymq import Tally
tally = Tally({url!r})
# next cell
receipt = tally.publish({topic!r}, 'from a cell')
receipt.queue
# next cell
import threading
seen, done = [], threading.Event()
@tally.consumer({topic!r}, group='notebook')
def handle(message):
    seen.append(message.text())
    done.set()
tally.start()
# next cell
assert done.wait(120)
print(seen[0])
# next cell
tally.close()
print('closed')
"""
AWAITING = """
from tallymq import AsyncTally
tally = AsyncTally({url!r})
# next cell
receipt = await tally.publish({topic!r}, 'from a cell')
receipt.queue
# next cell
import asyncio
seen, done = [], asyncio.Event()
@tally.consumer({topic!r}, group='notebook')
async def handle(message):
    seen.append(message.text())
    done.set()
await tally.start()
# next cell
await asyncio.wait_for(done.wait(), 120)
print(seen[0])
# next cell
await tally.close()
print('closed')
"""


@pytest.fixture
def kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[AsyncKernelManager]:
    """A kernel for this Python, with its files in a temporary folder. It is stopped after the test."""
    for name in ("IPYTHONDIR", "JUPYTER_RUNTIME_DIR", "JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path / name.lower()))
    # Use Unix sockets, because another process could take a chosen port before the kernel binds it.
    manager = AsyncKernelManager(transport="ipc", ip=str(tmp_path / "kernel"))
    command = [sys.executable, "-m", "ipykernel_launcher", "-f", "{connection_file}"]
    # An explicit spec, so that no kernel has to be registered on this machine.
    manager._kernel_spec = KernelSpec(argv=command, display_name="tests", language="python", env=dict(os.environ))
    yield manager
    run_sync(manager.shutdown_kernel)(now=True)
    assert not run_sync(manager.is_alive)()


@pytest.mark.parametrize("cells", [BLOCKING, AWAITING], ids=["Tally", "AsyncTally"])
def test_it_works_cell_by_cell(cluster: Cluster, topic: str, kernel: AsyncKernelManager, cells: str) -> None:
    texts = cells.format(url=cluster.url, topic=topic).split("# next cell\n")
    book = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(text) for text in texts])
    NotebookClient(book, km=kernel, timeout=CELL_S).execute()
    said = ["".join(output.get("text", "") for output in cell.outputs) for cell in book.cells]
    assert said == ["", "", "", "from a cell\n", "closed\n"]
    queue = book.cells[1].outputs[0].data["text/plain"]
    (message,) = received(cluster, topic, 1)
    assert (message.text(), str(message.queue)) == ("from a cell", queue)
