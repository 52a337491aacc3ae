"""Records Celery's and Django's tasks in every state, with the database of their project."""

from pathlib import Path

from tests.compatibility.deployment import Deployment, recorded

PROGRAM = "tests.compatibility.task_program"
SETTINGS = {"DJANGO_SETTINGS_MODULE": "tests.compatibility.task_settings"}
CELERY_WORKER = ("celery", "-A", PROGRAM, "--quiet", "worker", "--pool=solo", "--without-mingle", "--without-gossip")
DJANGO_WORKER = ("django", "tallymq_worker")
# The group and the topic of each framework.
QUEUES = (("celery", "celery.celery"), ("shop.tasks", "shop.tasks.default"))


def call(shop: Deployment, statements: str) -> None:
    shop.run("django", "shell", "--no-imports", "--command", f"from {PROGRAM} import *; {statements}")


def record(code: dict[str, str], scratch: Path, output: Path) -> None:
    with recorded(code | SETTINGS, "django", scratch, output / "tasks.tar.xz") as shop:
        shop.cluster.start()
        shop.run("django", "migrate")
        call(shop, "enqueue('done', 'failed', 'retried', 'delayed')")
        with shop.running(*CELERY_WORKER), shop.running(*DJANGO_WORKER):
            shop.wait_for_events("celery done", "django done")
            for queue in QUEUES:
                shop.wait_until_finished(*queue)
        for name in ("unacknowledged", "running"):
            call(shop, f"enqueue({name!r})")
            shop.run(*CELERY_WORKER)
            shop.run(*DJANGO_WORKER)
        call(shop, "enqueue('waiting', 'committed')")
        call(shop, "enqueue('uncommitted')")
        assert len(shop.cli.run("transaction list --in-doubt")) == 4
