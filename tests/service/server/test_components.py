"""Components start in order and stop in reverse, also when one of them fails."""

import asyncio
import socket
from functools import partial

import pytest

from tallymq.service.controllers.registry import Registry
from tallymq.service.fronts.http.front import HttpFront
from tallymq.service.server.components import Components, Step, in_background
from tests.support.ports import free_port
from tests.support.service.running import running
from tests.support.waiting import until


def noting(events, name):
    async def stop():
        events.append(f"-{name}")

    return Step(partial(events.append, name), stop)


def fail(*_):
    raise OSError("broken")


async def test_components_start_in_order_and_stop_once_in_reverse():
    events = []
    components = Components(noting(events, "a"), Components(noting(events, "b"), noting(events, "c")))
    await components.start()
    await components.stop()
    await components.stop()
    assert events == ["a", "b", "c", "-c", "-b", "-a"]


async def test_a_failed_start_stops_that_component_and_the_earlier_ones():
    events = []
    components = Components(noting(events, "a"), Step(fail, noting(events, "b").stop), noting(events, "c"))
    with pytest.raises(OSError, match="broken"):
        await components.start()
    assert events == ["a", "-b", "-a"]


async def test_a_cancelled_start_ends_the_background_work():
    before, forever = asyncio.all_tasks(), asyncio.Event().wait
    starting = asyncio.create_task(Components(in_background(forever), Step(forever)).start())
    await until(lambda: len(asyncio.all_tasks() - before) == 2)
    starting.cancel()
    await until(lambda: asyncio.all_tasks() == before)
    assert starting.cancelled()


async def test_a_failed_stop_does_not_keep_the_others_running():
    events = []
    components = Components(noting(events, "a"), Step(stop=fail))
    await components.start()
    with pytest.raises(OSError, match="broken"):
        await components.stop()
    assert events == ["a", "-a"]


@pytest.mark.sample(1, rest="long")
@pytest.mark.parametrize("component", [Registry, HttpFront])
async def test_a_node_that_fails_to_start_frees_its_port_its_data_and_its_tasks(tmp_path, monkeypatch, component):
    before, port = asyncio.all_tasks(), free_port()
    with monkeypatch.context() as patch:
        patch.setattr(component, "start", fail)
        with pytest.raises(OSError, match="broken"):
            await running(tmp_path, instant=False, listen_metrics=f"127.0.0.1:{port}").__aenter__()
    await until(lambda: asyncio.all_tasks() <= before)
    socket.create_server(("127.0.0.1", port)).close()
    async with running(tmp_path, instant=False) as node:
        assert node.node._report()[0]
