"""Under a real tracing agent, a transfer on each driver leaves the same rows and messages as on the bare driver.

Each agent starts before the client, and after its first transactions. `make agents` installs them.
"""

import pytest

from tests.sdk.catalogue.agents import AGENTS
from tests.sdk.catalogue.applications import STACKS
from tests.sdk.catalogue.generated import Generated
from tests.support.paths import AGENTS_FOLDER

pytestmark = [pytest.mark.long, pytest.mark.needs_agents, pytest.mark.needs_mysqlclient]


def transfer(driver, mode):
    steps = "write publish savepoint write publish undo"
    can_commit = driver.kind != "django"
    return Generated(driver.name, mode, steps + " commit write publish rollback" * can_commit)


def faults(bare, traced, modes):
    found = []
    for driver in STACKS.values():
        expected = bare.observe(driver.name, transfer(driver, "bare"), "bare", 1)
        assert len(expected["messages"]) == 1
        for mode in modes:
            seen = traced.observe(driver.name, transfer(driver, mode), mode, 1)
            found += [f"{driver.name}, {mode}: {seen}"] * (seen != expected)
    return found


@pytest.mark.needs_postgres
@pytest.mark.needs_mariadb
@pytest.mark.parametrize("start", [pytest.param("before", marks=pytest.mark.soak), "after"])
@pytest.mark.parametrize(
    "agent", [pytest.param(each, marks=[pytest.mark.soak] * (each != "ddtrace")) for each in AGENTS]
)
def test_an_agent_may_start_before_or_after_the_client(runner, bare, agent, start):
    code = {"PYTHONPATH": str(AGENTS_FOLDER)}
    traced = runner(f"{agent}_{start}", agent, code=code, module="agents" if start == "before" else "runner")
    with traced.cleanup:
        if start == "after":
            assert faults(bare, traced, ["block"]) == []
            traced.start_agent(agent)
        found = faults(bare, traced, ["block", "handler"])
    assert not found, "\n".join(found)
