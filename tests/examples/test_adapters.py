"""Each adapter's example runs as its guide says against a real node and database, and passes type checking."""

import asyncio
import inspect
import json
import os
import runpy
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

import tallymq
from tallymq.memory import Broker
from tests.support.nodes import Cluster
from tests.support.sdk import adapters
from tests.support.sdk.adapters import Bank
from tests.support.servers import MariaDb
from tests.support.waiting import DEADLINE_S, wait_for

pytestmark = pytest.mark.long
EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
RUN_S = 300
TYPES_S = 1_200
DRIVERS = {
    "sqlite_blocking": "sqlite",
    "sqlite_async": "sqlite",
    "batches": "sqlite",
    "outbox_mode": "sqlite",
    "psycopg_blocking": "postgresql",
    "psycopg_async": "postgresql",
    "asyncpg_pool": "postgresql",
    "sqlalchemy_session": "postgresql+psycopg",
    "sqlalchemy_async": "postgresql+asyncpg",
    "pymysql_blocking": "mysql",
    "aiomysql_pool": "mysql",
}
MARKS = {"postgresql": pytest.mark.needs_postgres, "mysql": pytest.mark.needs_mariadb}
CALLERS = 4
TRANSFERS = 5
"""Those of each caller."""


@pytest.fixture(scope="module")
def mariadb() -> Iterator[MariaDb]:
    with MariaDb() as server:
        yield server


def execute(bank: Bank, script: str) -> None:
    with closing(bank.connect()) as connection:
        for statement in script.strip().removesuffix(";").split(";"):
            connection.cursor().execute(statement)
        connection.commit()


def bank_of(request: pytest.FixtureRequest, dialect: str, path: Path) -> Bank:
    if dialect == "sqlite":
        bank = adapters.sqlite_bank(path)
    elif dialect == "postgresql":
        bank = adapters.postgres_bank(request.getfixturevalue("postgres"))
    else:
        bank = adapters.mariadb_bank(request.getfixturevalue("mariadb"))
    bank.prepare()
    execute(bank, "DROP TABLE account;" + (EXAMPLES / "accounts.sql").read_text("utf-8"))
    return bank


def ran(*command: str, folder: Path, environment: dict[str, str] | None = None) -> str:
    done = subprocess.run(
        command,
        cwd=folder,
        env={**os.environ, **(environment or {})},
        capture_output=True,
        text=True,
        timeout=TYPES_S,
        check=False,
        stdin=subprocess.DEVNULL,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def case(name: str, driver: str) -> object:
    mark = MARKS.get(driver.partition("+")[0])
    return pytest.param(name, driver, marks=[mark] if mark else [], id=f"{name}-{driver}")


@pytest.mark.parametrize(("name", "driver"), [case(name, driver) for name, driver in DRIVERS.items()])
@pytest.mark.sample(3)
def test_a_transfer_arrives(
    request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path, name: str, driver: str
) -> None:
    dialect, _, through = driver.partition("+")
    bank = bank_of(request, dialect, tmp_path / "bank.db")
    ran(sys.executable, str(EXAMPLES / "python" / f"{name}.py"), cluster.url, bank.url(through), folder=tmp_path)
    found = dict(bank.ask("SELECT id, balance FROM account"))
    assert found == {"lilei": 1_000 if name == "batches" else 900, "hanmeimei": 1_100}


class Finished(Exception):
    """Ends an example's `main`, which would wait for a message that another copy may have handled."""


@pytest.mark.parametrize(
    ("name", "driver"),
    [
        *(case(name, driver) for name, driver in DRIVERS.items() if name not in {"batches", "outbox_mode"}),
        # Unlike a driver's example, these can be given any database.
        case("sqlalchemy_session", "sqlite"),
        case("sqlalchemy_session", "mysql+pymysql"),
        case("sqlalchemy_async", "sqlite+aiosqlite"),
    ],
)
@pytest.mark.sample(1)
def test_several_callers_at_once_create_and_lose_no_money(
    request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path, name: str, driver: str
) -> None:
    dialect, _, through = driver.partition("+")
    bank = bank_of(request, dialect, tmp_path / "bank.db")
    main = runpy.run_path(str(EXAMPLES / "python" / f"{name}.py"))["main"]
    transfer = main.__globals__["transfer"]
    together = threading.Barrier(CALLERS, timeout=DEADLINE_S)
    total = CALLERS * TRANSFERS
    execute(bank, "UPDATE account SET balance = 5000 WHERE id = 'lilei'")

    def finish() -> None:
        wait_for("all credits", lambda: bank.ask("SELECT COUNT(*) FROM tallymq_inbox") == [(total,)])
        raise Finished

    def repeat(*arguments: object) -> None:
        for _ in range(TRANSFERS):
            together.wait()
            transfer(*arguments)
        finish()

    async def repeat_async(*arguments: object) -> None:
        for _ in range(TRANSFERS):
            await asyncio.to_thread(together.wait)
            await transfer(*arguments)
        await asyncio.to_thread(finish)

    def run_copy() -> None:
        with pytest.raises(Finished):
            asyncio.run(main(cluster.url, bank.url(through)))  # A blocking example raises before `run` is called.

    main.__globals__["transfer"] = repeat_async if inspect.iscoroutinefunction(main) else repeat
    with ThreadPoolExecutor(CALLERS) as threads:
        for copy in [threads.submit(run_copy) for _ in range(CALLERS)]:
            copy.result()
    found = dict(bank.ask("SELECT id, balance FROM account"))
    assert found == {"lilei": 5_000 - 100 * total, "hanmeimei": 1_000 + 100 * total}


@pytest.mark.parametrize(
    ("name", "driver"),
    [
        case(name, driver)
        for name, driver in DRIVERS.items()
        if not name.startswith(("batches", "outbox", "sqlalchemy"))
    ],
)
@pytest.mark.sample(1)
def test_a_credit_to_a_missing_account_becomes_a_dead_letter(
    request: pytest.FixtureRequest, tmp_path: Path, name: str, driver: str
) -> None:
    bank = bank_of(request, driver, tmp_path / "bank.db")
    main = runpy.run_path(str(EXAMPLES / "python" / f"{name}.py"))["main"]

    def pay_nobody(*_arguments: object) -> None:
        with tallymq.Tally(broker.url) as sender:
            sender.publish("transfers", {"to": "nobody", "amount": 100}, key="nobody")
        wait_for("the dead letter", lambda: broker.dead_letters("transfers", "bank"))
        raise Finished

    is_async = inspect.iscoroutinefunction(main)
    main.__globals__["transfer"] = partial(asyncio.to_thread, pay_nobody) if is_async else pay_nobody
    with Broker() as broker:
        with pytest.raises(Finished):
            asyncio.run(main(broker.url, bank.url("")))
        (letter,) = broker.dead_letters("transfers", "bank")
        assert "no such account" in letter.reason


@pytest.mark.parametrize(("name", "driver"), [case(*each) for each in DRIVERS.items() if each[0] != "batches"])
@pytest.mark.sample(2)
def test_a_debit_from_a_missing_account_sends_nothing(request, tmp_path, name, driver):
    dialect, _, through = driver.partition("+")
    bank = bank_of(request, dialect, tmp_path / "bank.db")
    execute(bank, "DELETE FROM account WHERE id = 'lilei'")
    main = runpy.run_path(str(EXAMPLES / "python" / f"{name}.py"))["main"]
    with Broker() as broker:
        with pytest.raises(Exception, match=r"no such account|No row was found"):
            asyncio.run(main(broker.url, bank.url(through)))
        assert broker.messages("transfers") == []


@pytest.mark.needs_mariadb
@pytest.mark.parametrize("name", ["pymysql_blocking", "aiomysql_pool"])
def test_a_mysql_example_uses_the_password_of_its_url(request, tmp_path, name):
    bank = bank_of(request, "mysql", tmp_path / "bank.db")
    execute(bank, "GRANT ALL ON bank.* TO 'a@b'@'%' IDENTIFIED BY 'p@ss/w'")
    url = bank.url().replace("root@", "a%40b:p%40ss%2Fw@")
    ran(sys.executable, str(EXAMPLES / "python" / f"{name}.py"), "memory://", url, folder=tmp_path)
    assert dict(bank.ask("SELECT id, balance FROM account")) == {"lilei": 900, "hanmeimei": 1_100}


def test_every_example_is_run() -> None:
    others = {"typed_bodies", "devices", "filters", "operate", "orders", "pull", "publish_once", "sagas", "traced"}
    others |= {"periodic", "recipes", "saga_payment"}
    assert {path.stem for path in (EXAMPLES / "python").glob("*.py")} == {*DRIVERS, *others}


@pytest.mark.long
def test_the_pull_example_runs(tmp_path: Path) -> None:
    printed = ran(sys.executable, str(EXAMPLES / "python" / "pull.py"), "memory://", folder=tmp_path)
    assert all(line in printed for line in ("lilei pays for 12 pages", "lag: 0"))


@pytest.mark.long
def test_the_filters_example_runs(tmp_path: Path) -> None:
    printed = ran(sys.executable, str(EXAMPLES / "python" / "filters.py"), "memory://", folder=tmp_path)
    assert printed == "billed order-2\ninvalidated tea\n"


def test_only_the_imported_orders_are_answered(cluster: Cluster, tmp_path: Path) -> None:
    printed = ran(
        sys.executable, str(EXAMPLES / "python" / "orders.py"), cluster.url, "sqlite:///shop.db", folder=tmp_path
    )
    assert sorted(printed.splitlines()) == ["charged 10", "charged 30"]


def test_an_operator_adds_a_user_and_takes_a_backup(cluster: Cluster, tmp_path: Path) -> None:
    printed = ran(sys.executable, str(EXAMPLES / "python" / "operate.py"), cluster.url, "backups", folder=tmp_path)
    signed_in, *_, backups = printed.splitlines()
    assert ("billing" in signed_in, backups) == (True, "backups: 1")


def test_a_typed_body_arrives(tmp_path: Path) -> None:
    assert ran(sys.executable, str(EXAMPLES / "python" / "typed_bodies.py"), "memory://", folder=tmp_path) == "100.10\n"


@pytest.mark.long
def test_a_restarted_producer_stores_its_message_once(cluster: Cluster, tmp_path: Path) -> None:
    cluster.create_topic("orders")
    printed = ran(sys.executable, str(EXAMPLES / "python" / "publish_once.py"), cluster.url, folder=tmp_path)
    assert printed == "stored\nalready stored\n"


def test_the_django_project_runs(cluster: Cluster, tmp_path: Path) -> None:
    bank = adapters.sqlite_bank(tmp_path / "bank.db")
    environment = {"TALLY": cluster.url, "DATABASE": bank.path, "PYTHONDONTWRITEBYTECODE": "1", "PYTHONSAFEPATH": ""}
    project = EXAMPLES / "django"
    manage = [sys.executable, str(project / "manage.py")]
    ran(*manage, "migrate", "--verbosity", "0", folder=project, environment=environment)
    ran(*manage, "makemigrations", "--check", folder=project, environment=environment)
    with pytest.raises(AssertionError, match="no such account"):
        ran(*manage, "transfer", "25", folder=project, environment=environment)
    ran(*manage, "loaddata", "accounts", folder=project, environment=environment)
    worker = subprocess.Popen(
        [*manage, "tallymq_worker"], cwd=project, env={**os.environ, **environment}, stdin=subprocess.DEVNULL
    )
    try:
        with ThreadPoolExecutor(CALLERS) as threads:
            send = partial(ran, *manage, "transfer", folder=project, environment=environment)
            list(threads.map(send, ["25"] * CALLERS))
        wanted = [("hanmeimei", 1_100), ("lilei", 900)]
        wait_for("credited", lambda: bank.ask("SELECT owner, balance FROM bank_account ORDER BY owner") == wanted)
        worker.send_signal(signal.SIGTERM)
        assert worker.wait(RUN_S) == 0
    finally:
        worker.kill()
        worker.wait()


@pytest.fixture(scope="module")
def users(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A user's folder: the examples, and the package as if installed. Its tests share mypy's cache."""
    tmp_path = tmp_path_factory.mktemp("user")
    farm = tmp_path / "site" / "tallymq"
    farm.mkdir(parents=True)
    home = Path(tallymq.__file__).parent
    # mypy follows symbolic links, but not every kind of editable installation.
    for each in home.iterdir():
        if each.name != "__pycache__":
            (farm / each.name).symlink_to(each)
    if not (farm / "proto").exists():
        (farm / "proto").symlink_to(home.parent / "proto")
    # Rename the "django" and "bank" folders, which would shadow the packages of those names.
    for name, kept in (
        ("python", "python"),
        ("django", "site_project"),
        ("testing", "testing"),
        ("bank", "two_banks"),
    ):
        (tmp_path / kept).symlink_to(EXAMPLES / name)
    (tmp_path / "mypy.ini").write_text(
        "[mypy]\nstrict = true\nfollow_imports = silent\nplugins = mypy_django_plugin.main\n"
        # As for any installed package, errors in its own files do not concern its users.
        "[mypy-tallymq.*]\nignore_errors = true\n"
        "[mypy.plugins.django-stubs]\ndjango_settings_module = project.settings\n",
        encoding="utf-8",
    )
    return tmp_path


PARTS = (("python", ""), ("testing", "testing"), ("site_project", "site_project"), ("two_banks", "two_banks"))
"""Each folder to check, with its extra import path. They are separate because module names repeat."""


@pytest.mark.soak
@pytest.mark.parametrize(("part", "path"), PARTS)
def test_users_code_that_follows_the_examples_is_clean_under_mypy_strict(users: Path, part: str, path: str) -> None:
    folders = ["site", *([path] if path else [])]
    environment = {"MYPYPATH": os.pathsep.join(folders), "PYTHONPATH": str(users / "site_project")}
    command = [sys.executable, "-m", "mypy", "--cache-dir", str(users / "cache"), "--explicit-package-bases"]
    what = ["-p", "bank"] if part == "site_project" else [f"{part}/{one.name}" for one in (users / part).glob("*.py")]
    assert ran(*command, *what, folder=users, environment=environment).startswith("Success")


@pytest.mark.soak
@pytest.mark.needs_node
@pytest.mark.parametrize(("part", "path"), PARTS)
def test_users_code_that_follows_the_examples_is_clean_under_pyright(users: Path, part: str, path: str) -> None:
    settings = {"include": [part], "extraPaths": ["site", *([path] if path else [])]}
    (users / "pyrightconfig.json").write_text(json.dumps(settings), encoding="utf-8")
    command = [str(Path(sys.executable).with_name("pyright")), "--pythonpath", sys.executable]
    assert "0 errors" in ran(*command, folder=users)


@pytest.mark.soak
@pytest.mark.needs_node
def test_pyright_detects_wrong_usage(users: Path) -> None:
    code = 'from tallymq import Tally\n\nTally(groop="bank").publish("t", object())\n'
    (users / "wrong.py").write_text(code, encoding="utf-8")
    (users / "pyrightconfig.json").write_text(json.dumps({"extraPaths": ["site"]}), encoding="utf-8")
    command = [str(Path(sys.executable).with_name("pyright")), "--pythonpath", sys.executable, "wrong.py"]
    wrong = subprocess.run(command, cwd=users, capture_output=True, text=True, timeout=TYPES_S, check=False)
    assert (wrong.returncode, "groop" in wrong.stdout) == (1, True), wrong.stdout + wrong.stderr


@pytest.mark.long
def test_the_traced_example_has_one_trace_from_the_request_to_the_handlers(tmp_path: Path) -> None:
    printed = ran(sys.executable, str(EXAMPLES / "python" / "traced.py"), "memory://", folder=tmp_path)
    spans = [line.split(" ", 1) for line in printed.splitlines()]
    assert len({trace for trace, name in spans if name != "receive credits"}) == 1
    assert {name for _, name in spans} == {"POST /transfers", "credit the account"} | {
        f"{operation} credits" for operation in ("create", "prepare", "process", "receive")
    }
