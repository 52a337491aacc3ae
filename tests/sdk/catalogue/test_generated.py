"""A generated program runs like the bare driver.

The programs have reads, writes, publishes, commits, rollbacks, savepoints, caught errors and settings, with listeners
and stored methods. `refusals.py` may allow a difference. `SAMPLE_SEED` chooses other programs. Hypothesis shrinks a
failure, which then goes into `EXAMPLES`.
"""

import functools
import random

import pytest
from hypothesis import find, settings
from hypothesis import strategies as st

from tests.sdk.catalogue.applications import STACKS
from tests.sdk.catalogue.generated import LISTENERS, Generated, vocabulary
from tests.sdk.catalogue.processes import GROUP_SIZE, needs_of
from tests.sdk.catalogue.refusals import allowed_errors
from tests.support.sdk.program_generator import Grammar
from tests.support.seeds import SAMPLE_SEED

pytestmark = pytest.mark.long

STEPS_MAX = 10
EXAMPLES = (
    # Local settings
    Generated("session_psycopg", "block", "read savepoint write", "tenant"),
    Generated("session_asyncpg", "handler", "savepoint write", "tenant"),
    Generated("session_psycopg", "handler", "set_config add commit refresh show"),
    Generated("asyncpg", "group", "show set_config write"),
    Generated("django_postgresql", "group", "show set_config write"),
    Generated("psycopg2", "block", "set_session set_local commit show"),
    Generated("psycopg3", "handler", "set_local savepoint set_session undo commit show"),
    Generated("psycopg3", "block", "durable publish commit write commit"),
    Generated("session_asyncpg", "group", "durable commit"),
    # Listeners
    Generated("session_pysqlite", "handler", "write commit event", "events"),
    Generated("session_aiosqlite", "block", "event write commit event", "events mail"),
    Generated("session_pysqlite", "block", "add commit publish", "index"),
    Generated("session_aiosqlite", "handler", "add commit close", "index"),
    Generated("session_pysqlite", "handler", "commit add", "index"),
    Generated("session_pysqlite", "handler", "failed_commit write commit", "discard index"),
    Generated("session_pysqlite", "group", "listen add"),
    Generated("session_aiosqlite", "group", "listen add"),
    # Rollbacks
    Generated("session_pysqlite", "handler", "write commit add publish failed_commit write commit"),
    Generated("sqlite3", "handler", "publish commit orphan"),
    Generated("psycopg3", "handler", "function rollback"),
    Generated("psycopg3_async", "block", "function rollback write publish"),
    Generated("pymysql", "handler", "write publish commit function close"),
    Generated("asyncpg", "block", "read rollback write publish"),
    # Methods that were bound early
    *(
        Generated(name, "block", "write publish commit savepoint publish undo commit write rollback", binds_early=True)
        for name, driver in STACKS.items()
        if not driver.kind or (driver.dialect == "sqlite" and driver.kind != "django")
    ),
)


def draw_program(driver, chance):
    # Each program uses only some kinds of steps, which makes a meeting of a few rare steps more likely.
    all_steps = vocabulary(driver)
    chosen = chance.sample(all_steps, chance.randint(2, 6)) + ["commit"] * ("commit" in all_steps)
    grammar = Grammar([(name, 1) for name in chosen], length_min=2, length_max=STEPS_MAX)
    steps = [step.name for step in grammar.generate(chance)]
    # A program must not close its connection before a commit.
    if "commit" in steps and chance.random() < 0.15:
        steps.append("close")
    listeners = set(chance.sample(LISTENERS, chance.randint(0, 3) if driver.kind == "session" else 0))
    listeners |= {listener for step, listener in (("event", "events"), ("mail", "mail")) if step in steps}
    return Generated(
        driver=driver.name,
        mode=chance.choice(["block", "handler", "group"]),
        steps=" ".join(steps),
        listeners=" ".join(sorted(listeners)),
        binds_early=driver.kind != "django" and chance.random() < 0.1,
    )


def shrink(program, fails):
    """Return a part of a failing program that fails too."""

    def parts(words):
        # Hypothesis begins by keeping nearly every word, and shrinks towards keeping none.
        kept = [st.sampled_from(["", *[word] * 20]) for word in words.split()]
        return st.tuples(*kept).map(lambda chosen: " ".join(filter(None, chosen)))

    smaller = st.builds(program._replace, steps=parts(program.steps), listeners=parts(program.listeners))
    return find(smaller, functools.cache(fails), settings=settings(database=None))


def observe(runner, program, mode):
    if program.binds_early and mode != "bare":
        runner.renew()
    return runner.observe(program.driver, program, mode, GROUP_SIZE if program.mode == "group" else 1)


def is_allowed_refusal(runner, program, seen):
    initial = runner.database(STACKS[program.driver].dialect).initial_rows
    return (
        bool(seen["errors"])
        and all(any(text in error for text in allowed_errors(program)) for error in seen["errors"])
        and seen.get("messages") == []
        and all(seen[f"table {name}"] == rows for name, rows in initial.items())
    )


@pytest.fixture(scope="module")
def current(runner):
    return runner("latest")


@pytest.fixture(scope="module")
def fault_of(bare, current):
    """Return a function that describes how the client is wrong on a program."""

    def compare(program):
        expected = observe(bare, program, "bare")
        assert expected["errors"] == [], f"{program} fails on the bare driver"
        seen = observe(current, program, program.mode)
        if seen == expected or is_allowed_refusal(current, program, seen):
            return None
        differences = {name: (value, expected[name]) for name, value in seen.items() if value != expected[name]}
        return f"(seen, expected) {differences}"

    return compare


@pytest.mark.parametrize(
    "program", [pytest.param(each, id="-".join(each[:3]), marks=needs_of(STACKS[each.driver])) for each in EXAMPLES]
)
@pytest.mark.sample(15)
def test_example(bare, current, program):
    assert observe(current, program, program.mode) == observe(bare, program, "bare") | {"errors": []}


@pytest.mark.parametrize("count", [5, pytest.param(500, marks=pytest.mark.soak)])
@pytest.mark.parametrize("driver", [pytest.param(name, marks=needs_of(each)) for name, each in STACKS.items()])
def test_generated(fault_of, driver, count):
    chance = random.Random(f"{SAMPLE_SEED} {driver} {count}")
    for _ in range(count):
        program = draw_program(STACKS[driver], chance)
        if fault := fault_of(program):
            print(program, fault)
            smallest = shrink(program, fault_of)
            pytest.fail(f"Add to EXAMPLES: {smallest}, {fault_of(smallest)}", pytrace=False)
