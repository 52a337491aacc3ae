"""The rules of shares, turns and the memory alarm, without a server."""

import asyncio
import os
import subprocess
from collections import Counter
from itertools import count, pairwise
from types import SimpleNamespace

import pytest

from tallymq.service.config.settings import SUPERVISOR_SECRET
from tallymq.service.core.errors import Refused
from tallymq.service.core.shares import byte_window, memory
from tallymq.service.core.shares.byte_window import FREE_BYTES, ByteWindow
from tallymq.service.core.shares.pool import Shares, TenantShares, ceiling
from tallymq.service.core.shares.pools import Pools
from tallymq.service.core.shares.turns import CALLS_PER_TURN, Turns
from tallymq.service.fronts.http.console.sessions import SESSIONS_MAX, Sessions
from tallymq.service.observability.metrics import Metrics
from tests.support.waiting import until


def greedy(pool, name):
    """Take all that a principal gets."""
    taken = 0
    while pool.take(name):
        taken += 1
    return taken


@pytest.mark.parametrize("name", ["", "alice", "acme/app"])
def test_one_holder_gets_exactly_the_limit(name):
    assert greedy(Shares(1_600), name) == 1_600


def test_the_users_of_a_tenant_share_one_part_and_so_do_those_without_a_tenant():
    for first, second in (("acme/a", "jwt:acme/b"), ("alice", "jwt:bob")):
        pool = Shares(1_600)
        assert [greedy(pool, first), greedy(pool, second)] == [1_600, 0]


def test_each_further_tenant_leaves_as_much_as_it_takes_and_the_reserve_is_for_administrators():
    pool = Shares(1_600, "calls", is_administrator=lambda name: name == "root")
    assert [greedy(pool, f"t{number}/app") for number in range(4)] == [1_600, 200, 100, 50]
    for number in range(4, 1_000):
        greedy(pool, f"t{number}/app")
    assert not pool.take("alice")
    assert greedy(pool, "root") >= 100
    assert pool.used == ceiling(1_600)
    with pytest.raises(Refused, match="1,600 calls, and tenant t0 has used its share"):
        pool.require("t0/app")


def test_what_the_busiest_tenant_gives_back_goes_to_the_others():
    pool = Shares(1_600)
    greedy(pool, "acme/app"), greedy(pool, "bolt/app")
    pool.give_back("acme/app", 200)
    assert [greedy(pool, "acme/app"), greedy(pool, "bolt/app")] == [0, 100]


def test_tenants_stay_below_a_hard_limit_and_nobody_else_is_counted():
    pool = TenantShares(1_600)
    assert greedy(pool, "acme/app") == 1_200
    assert sum(greedy(pool, f"t{number}/app") for number in range(1_000)) <= 300
    assert all(pool.take(name, 1_600) for name in ("", "alice"))
    assert pool.used <= 1_500


async def test_a_queue_serves_another_tenant_at_once_and_survives_cancellation():
    pool, done, entered = Shares(2), asyncio.Event(), []

    async def work(name):
        async with pool.queue(name):
            entered.append(name)
            await done.wait()

    tasks = [asyncio.create_task(work(name)) for name in ["acme/app"] * 6 + ["bolt/app"]]
    await until(lambda: "bolt/app" in entered)
    assert Counter(entered) == {"acme/app": 2, "bolt/app": 1}
    tasks[3].cancel()
    done.set()
    await tasks[0]
    # It has been granted a place, but has not run yet.
    tasks[2].cancel()
    await asyncio.wait(tasks)
    assert pool.used == 0
    assert not any(each.cancelled() for each in tasks[4:])


async def test_a_quiet_tenant_does_not_wait_behind_all_calls_of_a_busy_one():
    turns, order = Turns(), []

    async def call(name):
        await turns.wait(name)
        order.append(name)

    await asyncio.gather(*map(call, ["acme/app"] * 50 + ["bolt/app"]))
    assert order[-1] == "bolt/app", "one tenant alone is never delayed"
    order.clear()
    await asyncio.gather(*map(call, ["acme/app"] * 50 + ["bolt/app", "alice"]))
    assert len(order) == 52
    assert order.index("bolt/app") == order.index("alice") - 1 == CALLS_PER_TURN


async def test_long_iterations_do_not_starve_tenants(monkeypatch):
    # Each reading of the clock finds that 50 ms have passed.
    monkeypatch.setattr("tallymq.service.core.shares.turns.monotonic", count(0, 0.05).__next__)
    turns = Turns()
    await turns.wait("bolt/app")
    calls = [asyncio.create_task(turns.wait("acme/app")) for _ in range(10)]
    for _ in range(4):
        await asyncio.sleep(0)
    assert all(each.done() for each in calls)


async def test_a_flood_of_slow_calls_does_not_lengthen_its_own_turns(monkeypatch):
    started, by_iteration = [], [0]
    monkeypatch.setattr("tallymq.service.core.shares.turns.monotonic", lambda: len(started) * 0.002)
    turns = Turns()

    async def call():
        await turns.wait("acme/app")
        started.append(None)

    await turns.wait("bolt/app")
    calls = asyncio.gather(*(call() for _ in range(100)))
    while not calls.done():
        await asyncio.sleep(0)
        by_iteration.append(len(started))
    assert max(after - before for before, after in pairwise(by_iteration)) == CALLS_PER_TURN


async def test_a_stream_takes_the_budget_as_it_grows_and_gives_it_back_when_idle(monkeypatch):
    monkeypatch.setattr(byte_window, "SHRINK_S", 0.001)
    budget = Shares(1 << 20)
    window = ByteWindow(budget, "acme/app", 16 << 20)
    assert not window.resize(FREE_BYTES + 1_000)
    assert window.resize(2 << 20)
    assert window.is_exceeded
    assert not window.resize(1 << 20)
    assert budget.used > (1 << 20) - FREE_BYTES
    await until(lambda: budget.used == 0)
    window.resize(1 << 20)
    window.close()
    assert budget.used == 0


async def test_the_memory_alarm_cuts_the_budget_and_ends_below_a_lower_level(monkeypatch):
    pools, seen = Pools(request_bytes_max=1_600), []
    alarm = memory.MemoryAlarm(1_000, pools, Metrics())
    for used in (999, 1_000, 900, 0, 899, 950):
        monkeypatch.setattr(memory, "used_bytes", lambda used=used: used)
        alarm.start()
        alarm.stop()
        seen.append(pools.request_bytes.limit)
    assert seen == [1_600, 100, 100, 100, 1_600, 1_600]


async def test_tenants_are_shed_only_when_memory_grows_in_spite_of_the_alarm(monkeypatch):
    alarm, shed = memory.MemoryAlarm(1_600, Pools(), Metrics()), []
    alarm.grew.subscribe(lambda tenants: shed.append((memory.used_bytes(), tenants)))
    for used in (1_000, 1_699, 1_700, 1_700, 1_799, 1_800, 1_900, 0, 1_900, 1_650, 1_749, 1_750, 900, 1_700):
        monkeypatch.setattr(memory, "used_bytes", lambda used=used: used)
        alarm.start()
        alarm.stop()
    assert shed == [(1_700, 1), (1_800, 4), (1_900, 16), (1_750, 1), (1_700, 1)]


@pytest.mark.needs_linux
def test_the_nodes_of_one_supervisor_count_the_memory_of_all(monkeypatch):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as sibling:
        sizes = {os.getpid(): 1, sibling.pid: 10, 0: 100}
        monkeypatch.setattr(memory, "_resident_bytes", lambda pid: sizes.get(pid, 0))
        assert memory.used_bytes() == 1
        # This process is the supervisor, and 0 stands for the node.
        supervisor = os.getpid()
        monkeypatch.setattr(memory, "os", SimpleNamespace(getpid=int, getppid=lambda: supervisor, environ=os.environ))
        monkeypatch.setenv(SUPERVISOR_SECRET, "secret")
        assert memory.used_bytes() == 111


@pytest.mark.parametrize(
    ("groups", "files"),
    [
        ("0::/pods/one", {"pods/one/memory.max": "max", "pods/memory.max": "4096"}),
        ("0::/", {"memory.max": "4096"}),
        ("5:cpu:/other\n4:memory:/docker/one", {"memory/memory.limit_in_bytes": "4096"}),
    ],
)
def test_the_available_memory_is_the_least_limit_of_the_control_groups(tmp_path, groups, files):
    assert memory.available_bytes(tmp_path) > 1 << 20
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{k}": v for k, v in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert memory.available_bytes(tmp_path) == 4_096


def test_the_many_users_of_a_tenant_do_not_end_an_administrators_console_sessions():
    sessions = Sessions()
    tokens = [sessions.open("root", "key") for _ in range(5)]
    for number in range(SESSIONS_MAX):
        sessions.open(f"acme/user-{number}", "key")
    assert [sessions.user_of(each) for each in tokens] == ["root"] * 5
