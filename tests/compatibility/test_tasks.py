"""The current workers run each task that a release left unfinished, and none that it finished."""

import pytest

from tests.compatibility.adoption import adopt_if_moved
from tests.compatibility.deployment import restored
from tests.compatibility.releases import cases, soak_unless
from tests.compatibility.tasks import CELERY_WORKER, DJANGO_WORKER, QUEUES, SETTINGS, call
from tests.support.releases import LATEST_RELEASE

pytestmark = [pytest.mark.long, pytest.mark.needs_faketime]

# The release also sent "uncommitted", and died before its database committed.
NAMES = ("done", "failed", "retried", "delayed", "unacknowledged", "running", "waiting", "committed", "new")
EVENTS = [*(f"{framework} {name}" for framework in ("celery", "django") for name in NAMES), "celery after waiting"]


@pytest.mark.parametrize("state", ["unmigrated", pytest.param("migrated", marks=soak_unless(is_in_ci=False))])
@pytest.mark.parametrize("archive", cases("tasks.tar.xz", in_ci=LATEST_RELEASE))
def test_every_committed_task_takes_effect_once(archive, state, tmp_path):
    with restored(archive, tmp_path) as shop:
        shop.environment |= SETTINGS
        if state == "migrated":
            shop.run("django", "migrate")
        for group, topic in QUEUES:
            shop.cli.run(f"dead-letter redrive {group} {topic} --yes")
        with shop.running(*CELERY_WORKER), shop.running(*DJANGO_WORKER):
            # The inbox must recognize a task of the release by its id, also in a new message.
            call(shop, "celery_job.apply_async(['done'], task_id='done'); enqueue('new')")
            shop.wait_for_events(*EVENTS)
            adopt_if_moved(archive, shop.cli, shop.engine)
            shop.cli.run("transaction list --in-doubt", until=lambda found: not found)
            for group, topic in QUEUES:
                shop.wait_until_finished(group, topic)
                assert shop.cli.run(f"dead-letter list {group} {topic}") == []
        assert shop.events() == sorted(EVENTS)
        ids = shop.column("SELECT id FROM tallymq_task")
        assert len(ids) == len(NAMES)
        call(shop, f"check_results(*{ids})")
