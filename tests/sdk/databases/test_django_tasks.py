"""The backend for Django's tasks, with the package django-tasks. tests/examples runs it under Django 6."""

import contextlib
import importlib
from collections.abc import Iterator
from datetime import timedelta

import pytest
from celery import Celery
from django.conf import settings
from django.core import checks
from django.core.management import CommandError, call_command
from django.db import connections, migrations, transaction
from django.db.migrations.state import ProjectState
from django.test.utils import modify_settings, override_settings
from django.utils import timezone

from tallymq import ConfigurationError, TallyError
from tallymq._inbox.causes import Cause
from tallymq.celery import InboxTask
from tallymq.celery.options import options_of
from tallymq.memory import Broker, SimulatedCrash
from tallymq.types import Repeat
from tests.support.sdk.adapters import new_sessions_read_only, postgres_bank, sqlite_bank
from tests.support.sdk.django import DjangoBank
from tests.support.sdk.driver_params import MARIADB, POSTGRES
from tests.support.sdk.keeping import put_all_back
from tests.support.sdk.relay import Db
from tests.support.waiting import WAIT_S, wait_for

pytestmark = [pytest.mark.usefixtures("django_project"), pytest.mark.sample(1, rest="long")]

BACKEND = "tallymq.django.tasks.backend.TallyBackend"
GROUP, TOPIC = "shop.tasks", "shop.tasks.default"
ALL_DATABASES = pytest.mark.parametrize("alias", ["default", POSTGRES, MARIADB])


def backend(**options):
    told = {"BACKEND": BACKEND, "QUEUES": ["default", "mail"]}
    return override_settings(TASKS={"default": {**told, "OPTIONS": {"CONCURRENCY": 1, "ATOMIC": False, **options}}})


class Shop(DjangoBank):
    """A project with tasks."""

    def __init__(self, alias: str, place: Broker) -> None:
        from tallymq.django.tasks.models import records

        super().__init__(alias, place)
        self.prepare()
        call_command("migrate", "tallymq_tasks", database=alias, verbosity=0)
        self.records = records()
        self.records.delete()
        self.jobs = importlib.import_module("tests.sdk.databases.django_jobs")
        self.jobs.calls.clear()

    def work(self, *, waits: bool = True, **options) -> None:
        from tallymq.django.tasks.topics import create_topic
        from tallymq.django.tasks.worker import register

        with backend(**options):
            for topic in register():
                create_topic(self.tally, topic)
        self.tally.start()
        if waits:
            self.advance(0)

    def advance(self, seconds: float, *results) -> list[str]:
        self.place.wait_until_idle(WAIT_S)
        self.place.advance(seconds)
        self.place.wait_until_idle(WAIT_S)
        for result in results:
            result.refresh()
        return [result.status for result in results]

    def reasons(self) -> list[str]:
        return [letter.reason for letter in self.place.dead_letters(TOPIC, GROUP)]


@pytest.fixture(scope="module", autouse=True)
def apps(django_project: None) -> Iterator[None]:
    with backend(), modify_settings(INSTALLED_APPS={"append": ["django_tasks", "tallymq.django.tasks"]}):
        yield


@pytest.fixture
def alias() -> str:
    return "default"


@pytest.fixture
def mode() -> str:
    return "half"


@pytest.fixture
def shop(request: pytest.FixtureRequest, alias: str, mode: str) -> Iterator[Shop]:
    if alias != "default":
        request.getfixturevalue({"postgresql": "django_postgres", "mysql": "django_mariadb"}[alias])
    told = {"GROUP": "shop", "DATABASE": alias, "MODE": mode}
    with Broker(make_topics=False) as place, override_settings(TALLYMQ={**told, "URL": place.url}):
        place.stop_clock()
        made = Shop(alias, place)
        yield made
        made.tally.close()
        made.tally.consumers.clear()


@pytest.mark.parametrize("mode", ["half", "outbox"])
def test_a_task_runs_if_and_only_if_its_transaction_commits(shop: Shop) -> None:
    from django_tasks.exceptions import TaskResultDoesNotExist

    echo = shop.jobs.echo
    with transaction.atomic():
        kept = echo.enqueue("kept")
        with contextlib.suppress(KeyError), transaction.atomic():
            withdrawn = echo.enqueue("withdrawn")
            raise KeyError
    with contextlib.suppress(KeyError), transaction.atomic():
        echo.enqueue("rolled back")
        raise KeyError
    assert echo.get_result(kept.id).status == "READY"
    shop.work()
    wait_for("the task ran", lambda: shop.advance(7, kept) == ["SUCCESSFUL"])
    assert (shop.jobs.calls, shop.reasons()) == ([("kept",)], [])
    for unknown in (withdrawn.id, "", "\0", "é" * 99):
        with pytest.raises(TaskResultDoesNotExist):
            echo.get_result(unknown)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["outbox"])
def test_a_task_whose_kept_row_is_sent_again_runs_once(shop: Shop) -> None:
    with override_settings(TALLYMQ={**settings.TALLYMQ, "KEEP_SENT": "2d"}):
        shop.work()
        result = shop.jobs.echo.enqueue("once")
        wait_for("the task ran", lambda: shop.advance(0, result) == ["SUCCESSFUL"])
        assert shop.tally.flush(WAIT_S)
        put_all_back(Db(sqlite_bank(connections["default"].settings_dict["NAME"])).run, "shop")
        wait_for("the copy", lambda: len(shop.place.messages(TOPIC)) == 2)
        shop.advance(0)
        shop.tally.close()
    assert shop.jobs.calls == [("once",)]


@pytest.mark.parametrize("mode", ["half", "outbox"])
def test_a_task_waits_through_a_rename_and_runs_once_under_its_old_group(shop: Shop) -> None:
    waiting = shop.jobs.echo.enqueue("before")
    assert shop.tally.flush(WAIT_S)
    assert len(shop.place.messages(TOPIC)) == 1

    with override_settings(TALLYMQ={**settings.TALLYMQ, "SERVICE": "store", "GROUP": ""}):
        shop.work()
        assert shop.advance(60, waiting) == ["READY"]
        shop.tally.consumers.clear()
    with override_settings(TALLYMQ={**settings.TALLYMQ, "SERVICE": "store", "GROUP": "shop"}):
        shop.work()
        assert shop.advance(0, waiting) == ["SUCCESSFUL"]
    assert shop.jobs.calls == [("before",)]


@pytest.mark.parametrize(("step", "calls"), [("prepared", []), ("database_commit", [()])])
def test_the_check_decides_after_a_crash_of_the_web_process(shop: Shop, step: str, calls: list) -> None:
    shop.work()
    shop.place.crash_after(step)
    with pytest.raises(SimulatedCrash):
        shop.jobs.echo.enqueue()
    shop.advance(7)
    assert (shop.jobs.calls, shop.records.count()) == (calls, len(calls))


@pytest.mark.parametrize("alias", [POSTGRES])
def test_a_worker_leaves_the_old_primary_without_using_an_attempt(shop: Shop, postgres, caplog) -> None:
    result = shop.jobs.echo.enqueue()
    with new_sessions_read_only(postgres_bank(postgres)):
        shop.work(ATTEMPTS=1, waits=False)
        wait_for("the read-only error", lambda: "The database is read-only" in caplog.text)
    assert shop.advance(0, result) == ["SUCCESSFUL"]


@pytest.mark.parametrize("alias", [MARIADB])
def test_an_atomic_task_takes_the_snapshot_itself(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(connections.settings["mysql"], "OPTIONS", {"isolation_level": "repeatable read"})
    result = shop.jobs.read_after_another_commit.enqueue()
    shop.work(ATOMIC=True)
    assert (shop.advance(0, result), result.return_value) == (["SUCCESSFUL"], 7)


@ALL_DATABASES
def test_a_result_keeps_its_values_and_a_second_delivery_does_not_run_the_task(shop: Shop) -> None:
    from django_tasks.signals import task_enqueued, task_finished, task_started

    seen = []

    def note(task_result, **_others):
        seen.append(task_result.status)

    for signal in (task_enqueued, task_started, task_finished):
        signal.connect(note)
    shop.place.deliver_twice()
    result = shop.jobs.echo.enqueue("转账 \0 😀", 2**70, z=0.1, a=None)
    shop.work()
    assert shop.advance(60, result) == ["SUCCESSFUL"]
    assert repr(result.return_value) == repr([["转账 \0 😀", 2**70], {"z": 0.1, "a": None}])
    assert result.enqueued_at <= result.started_at == result.last_attempted_at <= result.finished_at
    assert (result.attempts, seen) == (1, ["READY", "RUNNING", "SUCCESSFUL"])


@ALL_DATABASES
@pytest.mark.parametrize(("atomic", "runs"), [(True, 1), (False, 2)])
def test_a_failed_attempt_is_retried_and_atomic_undoes_it(shop: Shop, atomic: bool, runs: int) -> None:
    result = shop.jobs.take.enqueue(failures=1)
    shop.work(ATOMIC=atomic, ATTEMPTS=2)
    assert shop.advance(0, result) == ["READY"]
    assert shop.advance(7, result) == ["SUCCESSFUL"]
    assert (result.return_value, [error.exception_class for error in result.errors]) == (2, [LookupError])
    assert (shop.balance(), len(shop.jobs.calls)) == (1_000 - 100 * runs, runs)


@pytest.mark.long
def test_a_failed_task_is_a_dead_letter_and_only_a_redrive_runs_it_again(shop: Shop, caplog) -> None:
    result = shop.jobs.take.enqueue(failures=3)
    shop.work(ATOMIC=True, ATTEMPTS=2)
    assert (shop.advance(7, result), result.attempts, shop.reasons()) == (["FAILED"], 2, ["builtins.LookupError"])
    assert "not yet" in result.errors[-1].traceback
    (logged,) = [each for each in caplog.records if each.name == "tallymq.dead_letters"]
    assert isinstance(logged.exc_info[1].__context__, LookupError)
    shop.tally.admin.reset_group(GROUP, TOPIC, to="earliest")
    assert (shop.advance(7, result), result.attempts) == (["FAILED"], 2)
    shop.tally.admin.redrive_dead_letters(GROUP, TOPIC)
    assert (shop.advance(7, result), result.attempts, shop.balance()) == (["SUCCESSFUL"], 4, 900)


def test_an_atomic_task_whose_commit_was_lost_publishes_under_the_same_outbox_id(shop: Shop) -> None:
    result = shop.jobs.take.enqueue()
    shop.work(ATOMIC=True)
    shop.records.filter(id=result.id).update(status="READY", finished_at=None)
    shop.tally.admin.reset_group(GROUP, TOPIC, to="earliest")
    shop.advance(0)
    _, first, second = sorted(each.outbox_id for each in shop.tally.receive(TOPIC, group="next", limit=3))
    assert first == second != ""


def test_a_task_that_a_repeated_handler_enqueues_again_publishes_under_the_same_outbox_id(shop: Shop) -> None:
    for _ in range(2):
        with Cause("one message").on(transaction.get_connection()), transaction.atomic():
            shop.jobs.take.enqueue()
    shop.work(ATOMIC=True)
    ids = [each.outbox_id for each in shop.tally.receive(TOPIC, group="next", limit=4)]
    assert (len(ids), len(set(ids))) == (4, 2)


def test_a_held_task_fails_at_once_and_runs_after_a_redrive_by_name(shop: Shop) -> None:
    shop.tally.admin.create_topic("transfers")
    with Cause("one message", repeat=Repeat(repair_ms=1)).on(transaction.get_connection()), transaction.atomic():
        result = shop.jobs.send_many_headers.enqueue()
    shop.work(ATOMIC=True, ATTEMPTS=3)
    shop.tally.admin.redrive_dead_letters(GROUP, TOPIC)
    assert (shop.advance(0, result), shop.balance(), shop.bodies()) == (["FAILED"], 1_000, [])
    shop.tally.admin.redrive_dead_letters(GROUP, TOPIC, reason="repair held")
    assert (shop.advance(0, result), shop.balance(), shop.bodies()) == (["SUCCESSFUL"], 900, ["full"])


def test_a_task_that_has_lost_three_workers_fails(shop: Shop) -> None:
    from tallymq.django.tasks.worker import WorkerLost

    results = [shop.jobs.echo.enqueue(lost) for lost in (1, 2)]
    for lost, result in enumerate(results, 1):
        shop.records.filter(id=result.id).update(status="RUNNING", message_offset=lost - 1, workers_lost=lost)
    shop.work()
    assert (shop.advance(0, *results), shop.jobs.calls) == (["SUCCESSFUL", "FAILED"], [(1,)])
    assert [result.errors[-1].exception_class for result in results] == [WorkerLost, WorkerLost]


@pytest.mark.parametrize("alias", [POSTGRES])
def test_a_result_is_stored_although_the_connection_broke_during_the_task(shop: Shop) -> None:
    result = shop.jobs.break_connection.enqueue()
    shop.work()
    assert (shop.advance(0, result), result.attempts) == (["SUCCESSFUL"], 1)


@pytest.mark.long
def test_urgent_tasks_run_first_and_deferred_ones_at_their_time(shop: Shop) -> None:
    later = shop.jobs.double.using(run_after=timezone.now() + timedelta(days=3)).enqueue(21)
    for priority in (0, -100, 1, 100, -1, 10):
        shop.jobs.echo.using(priority=priority).enqueue(priority)
    shop.work()
    assert shop.jobs.calls == [(100,), (10,), (1,), (0,), (-1,), (-100,)]
    assert shop.advance(2 * 86_400, later) == ["READY"]
    assert (shop.advance(86_500, later), later.return_value) == (["SUCCESSFUL"], 42)


def test_workers_delete_old_successes_only(shop: Shop) -> None:
    results = [shop.jobs.echo.using(run_after=timezone.now() + timedelta(days=1)).enqueue() for _ in range(3)]
    for result, status, days in zip(results, ("SUCCESSFUL", "SUCCESSFUL", "FAILED"), (8, 6, 8), strict=True):
        shop.records.filter(id=result.id).update(status=status, finished_at=timezone.now() - timedelta(days=days))
    latest = shop.jobs.echo.enqueue()
    shop.work()
    assert {each.id for each in shop.records.all()} == {results[1].id, results[2].id, latest.id}


def test_what_a_worker_cannot_run_becomes_a_dead_letter(shop: Shop) -> None:
    unencodable, changed, deleted = (task.enqueue() for task in (shop.jobs.unencodable, *[shop.jobs.echo] * 2))
    shop.records.filter(id=changed.id).update(path="tests.sdk.databases.django_jobs.plain")
    shop.records.filter(id=deleted.id).delete()
    shop.tally.publish(TOPIC, {"id": "\0"}, priority=3)
    shop.work()
    assert (shop.advance(0, unencodable), shop.jobs.calls) == (["FAILED"], [])
    wanted = ("TypeError", "InvalidTask", "no such task", "does not name a task")
    assert [part in reason for part, reason in zip(wanted, shop.reasons(), strict=True)] == [True] * 4


def test_a_task_that_cannot_be_enqueued_leaves_nothing(shop: Shop) -> None:
    from django_tasks.exceptions import InvalidTaskError

    echo = shop.jobs.echo
    with pytest.raises(ConfigurationError, match="does not commit"), transaction.atomic():  # noqa: PT012
        with pytest.raises(TypeError):
            echo.enqueue(object())
        with pytest.raises(ValueError, match="arguments may take"):
            echo.enqueue("x" * 2**22)
        with pytest.raises(InvalidTaskError, match="is not a task"):
            shop.jobs.renamed.enqueue()
        with pytest.raises(TallyError, match="366"):
            echo.using(run_after=timezone.now() + timedelta(days=400)).enqueue()
    with pytest.raises(ConfigurationError, match="open on the database 'other'"), transaction.atomic(using="other"):
        echo.enqueue()
    assert (shop.records.count(), shop.place.transactions()) == (0, [])


@pytest.mark.parametrize(
    "options", [{"RETRIES": 3}, {"ATTEMPTS": 0}, {"ATOMIC": "no"}, {"BACKOFF": "soon"}, {"RESULTS_KEPT": 7}]
)
def test_the_system_check_reports_a_bad_option(shop: Shop, options: dict) -> None:
    with backend(**options):
        # Under Django 6, its own framework and django-tasks both run the check.
        (message,) = {error.msg for error in checks.run_checks(databases=["default"])}
    assert message.startswith("settings.TASKS['default']: ")


def test_a_backend_must_state_whether_its_tasks_are_atomic(shop: Shop) -> None:
    with override_settings(TASKS={"default": {"BACKEND": BACKEND}}):
        (message,) = {error.msg for error in checks.run_checks(databases=["default"])}
        assert "must state ATOMIC" in message
        with pytest.raises(CommandError, match="must state ATOMIC"):
            call_command("tallymq_worker")


@pytest.mark.parametrize(("options", "tasks"), [({}, 1), ({"transactional": None}, 2)])
def test_celerys_tasks_follow_the_transaction_by_default(shop: Shop, options: dict, tasks: int) -> None:
    with Celery(
        broker=f"tally+{shop.place.url}", broker_transport_options=options, set_as_current=False, fixups=[]
    ) as app:
        for rolls_back in (True, False):
            with transaction.atomic():
                app.send_task("charge")
                transaction.set_rollback(rolls_back)
        shop.tally.flush()
        assert app.control.purge() == tasks


def test_celery_refuses_a_client_that_would_ignore_the_projects_transactions(shop: Shop) -> None:
    with pytest.raises(ConfigurationError, match="cannot send tasks with Django's transactions"):
        options_of({"client": shop.tally})
    assert options_of({"client": shop.tally, "transactional": None}).client is shop.tally


def test_the_worker_rejects_an_unknown_queue_and_the_migration_is_complete(shop: Shop) -> None:
    with pytest.raises(CommandError, match="has the queue 'male'"):
        call_command("tallymq_worker", queue=["male"])
    call_command("makemigrations", "tallymq_tasks", check=True, dry_run=True, verbosity=0)


@pytest.mark.parametrize("mode", ["outbox"])
def test_a_task_that_was_committed_before_its_topic_existed_runs_when_a_worker_starts(shop: Shop, monkeypatch) -> None:
    def refusals() -> list[tuple[str]]:
        with connections[shop.alias].cursor() as cursor:
            cursor.execute("SELECT refusal FROM tallymq_outbox")
            return cursor.fetchall()

    monkeypatch.setattr("tallymq.django.tasks.backend.create_on_first_use", lambda _client, _topic: None)
    early = shop.jobs.echo.enqueue("early")
    wait_for("the rejection", lambda: refusals() == [("UNKNOWN_TOPIC",)])
    shop.work()
    wait_for("the task ran", lambda: shop.advance(0, early) == ["SUCCESSFUL"])


def test_a_commit_hook_sends_its_task_while_another_database_has_a_block_open(shop: Shop) -> None:
    options = {"set_as_current": False, "fixups": []}
    with Celery(broker=f"tally+{shop.place.url}", **options) as app, transaction.atomic(using="other"):
        with transaction.atomic():
            transaction.on_commit(shop.jobs.echo.enqueue)
            transaction.on_commit(lambda: app.send_task("receipt"))
        with pytest.raises(ConfigurationError, match="open on the database 'other'"), transaction.atomic(using="other"):
            app.send_task("receipt")
        assert (shop.records.count(), app.control.purge()) == (1, 1)


@pytest.mark.parametrize("using", ["default", "other"])
def test_an_immediate_celery_task_survives_the_rollback_of_any_alias(shop: Shop, using: str) -> None:
    with Celery(broker=f"tally+{shop.place.url}", set_as_current=False, fixups=[]) as app:
        with transaction.atomic(using=using):
            app.send_task("alert", immediate=True)
            transaction.set_rollback(True, using=using)
        assert app.control.purge() == 1


def test_a_celery_task_of_a_data_migration_waits_for_its_commit(shop: Shop) -> None:
    with Celery(broker=f"tally+{shop.place.url}", set_as_current=False, fixups=[]) as app:
        migration = migrations.Migration("0002_reindex", "shop")
        migration.operations = [migrations.RunPython(lambda _apps, _editor: app.send_task("reindex"))]
        with connections[shop.alias].schema_editor() as editor:
            migration.apply(ProjectState(), editor)
            assert app.control.purge() == 0
        shop.tally.flush()
        assert app.control.purge() == 1


@ALL_DATABASES
@pytest.mark.parametrize("atomic", [False, True])
def test_a_task_that_outlasts_an_orderly_stop_loses_no_worker(shop: Shop, atomic: bool) -> None:
    from tallymq.django.tasks import attempts
    from tallymq.django.tasks.worker import register_queue

    shop.jobs.gate.clear()
    result = shop.jobs.export.enqueue()
    with backend(ATOMIC=atomic):
        register_queue(shop.jobs.export.get_backend(), "default")
    shop.tally.start()
    wait_for("its start", lambda: shop.jobs.calls)
    attempts.interrupt_all()
    assert (shop.records.get().status, shop.balance()) == ("READY", 1_000 if atomic else 900)
    shop.jobs.gate.set()
    assert (shop.advance(7, result), result.errors, shop.balance()) == (["SUCCESSFUL"], [], 900)


def test_without_listed_queues_a_worker_finds_those_that_have_tasks(shop: Shop) -> None:
    from tallymq.django.tasks import discovery
    from tallymq.django.tasks.worker import register

    with override_settings(TASKS={"default": {"BACKEND": BACKEND, "QUEUES": [], "OPTIONS": {"ATOMIC": False}}}):
        results = [shop.jobs.echo.using(queue_name=name).enqueue() for name in ("default", "reports")]
        register()
        for _ in range(2):
            discovery.serve_new_queues(*discovery.open_backends())
        assert (shop.advance(0, *results), len(shop.tally.consumers)) == (["SUCCESSFUL"] * 2, 2)


def test_a_commit_hook_cannot_send_from_its_own_block_on_another_database(shop: Shop) -> None:
    def hook():
        shop.jobs.echo.enqueue()
        with pytest.raises(ConfigurationError, match="open on the database"), transaction.atomic(using="other"):
            shop.jobs.echo.enqueue()

    view = transaction.atomic(lambda: transaction.on_commit(hook))
    view()
    transaction.atomic(using="other")(view)()
    assert shop.records.count() == 2


def test_an_inbox_task_of_celery_may_commit_and_roll_back(shop: Shop) -> None:
    options = {"broker_transport_options": {"transactional": "django"}, "set_as_current": False, "fixups": []}
    with Celery(broker=f"tally+{shop.place.url}", **options) as app:

        @app.task(base=InboxTask, bind=True, shared=False)
        def pay(task, divisor):
            for end in (task.db.rollback, transaction.commit, transaction.rollback):
                shop.jobs._take()
                app.send_task("receipt")
                end()
            return 1 / divisor

        assert [pay.apply([divisor]).state for divisor in (0, 1)] == ["FAILURE", "SUCCESS"]
        shop.advance(0)
        assert (shop.balance(), app.control.purge()) == (900, 1)


@pytest.mark.parametrize("alias", [POSTGRES])
def test_the_migrations_close_their_tables_to_visitors(shop: Shop) -> None:
    for app in ("tallymq_tasks", "tallymq"):
        call_command("migrate", app, "zero", database=shop.alias, verbosity=0)
    shop.ask("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC")
    try:
        for app in ("tallymq", "tallymq_tasks"):
            call_command("migrate", app, database=shop.alias, verbosity=0)
    finally:
        shop.ask("ALTER DEFAULT PRIVILEGES REVOKE ALL ON TABLES FROM PUBLIC")
    is_open = "has_table_privilege('public', tablename::text, 'SELECT')"
    tables = dict(shop.ask(f"SELECT tablename, {is_open} FROM pg_tables WHERE tablename ~ '^tallymq_'"))
    assert "tallymq_task" in tables
    assert not any(tables.values())
