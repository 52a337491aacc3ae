"""Background work is retried after a failure, and a stream's tasks end with the stream."""

import asyncio

import pytest
import structlog

from tallymq.proto.refusals import Error
from tallymq.service.core import alarm as alarm_module
from tallymq.service.core.alarm import Alarm
from tallymq.service.core.errors import Refused
from tallymq.service.core.lifecycle import Draining
from tallymq.service.core.tasks import Tasks
from tests.support.waiting import until


async def test_work_that_failed_is_tried_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(alarm_module, "RETRY_MS", 1)
    # As on a disk that stays full for days. Each reason is logged once.
    errors: list[Exception] = [*[Refused(Error.DISK_FULL)] * 3, Refused(Error.OVERLOADED), *[ValueError("a bug")] * 3]
    done = asyncio.Event()

    async def work() -> None:
        if errors:
            raise errors.pop(0)
        done.set()

    with structlog.testing.capture_logs() as logs:
        alarm = Alarm(lambda: 0, work, structlog.get_logger("tests").bind(work="tests", shard=3))
        alarm.start()
        async with asyncio.timeout(60):
            await done.wait()
    assert [(line["event"], line["log_level"], line["shard"]) for line in logs] == [
        ("background work is delayed", "info", 3),
        ("background work is delayed", "info", 3),
        ("background work failed", "error", 3),
    ]
    alarm.stop()


async def test_tasks_end_with_their_owner_and_their_errors_are_reported() -> None:
    told: list[BaseException] = []

    async def fails() -> None:
        raise ValueError("a bug")

    with Tasks(told.append) as tasks:
        waiting = tasks.start(asyncio.Event().wait())
        tasks.start(fails())
        await until(lambda: told)
    await until(waiting.cancelled)
    assert [str(error) for error in told] == ["a bug"]


async def test_a_wait_reports_whether_end_drain_or_timeout_came_first() -> None:
    draining, ended = Draining(), asyncio.get_running_loop().create_future()
    with Tasks() as tasks:
        assert await tasks.until_first(draining, ended, timeout_s=0.001)
        draining.begun.set()
        assert await tasks.until_first(draining, ended)
        ended.set_exception(Refused(Error.SHUTTING_DOWN))
        with pytest.raises(Refused):
            await tasks.until_first(draining, ended)
