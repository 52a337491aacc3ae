"""A command asks again if, during its question, its action has come to do more than the plan showed."""

from functools import partial

import pytest

from tallymq._shared.impacts import CHANGED
from tallymq.cli.exits import Exit
from tests.console.api import Api
from tests.support.cli.outcome import Terminal


class Operator(Terminal):
    """Gives the answers in turn, and lets something happen before the first."""

    def __init__(self, meanwhile, answers):
        super().__init__(answers)
        self._pending = [meanwhile]

    def readline(self, *arguments):
        if self._pending:
            self._pending.pop()()
        return super().readline(*arguments)


class Scene:
    """A topic and a group of the same name."""

    def __init__(self, api, name):
        self.api = api
        self.name = name
        api.call(f"PUT /groups/{name}")
        self.reset("earliest")

    def publish(self, count):
        self.api.send(self.name, *[{"key": "a", "body": "x"}] * count)

    def bury(self, count):
        self.publish(count)
        self.api.bury(self.api.receive(self.name, self.name, count), "bad")

    def reset(self, to):
        self.api.call(f"POST /topics/{self.name}/groups/{self.name}/reset", to=to)

    def create_again(self):
        self.api.call(f"DELETE /topics/{self.name}")
        self.api.call(f"PUT /topics/{self.name}")
        self.publish(2)


@pytest.fixture
def scene(cluster, topic):
    return Scene(Api(f"http://{cluster.nodes[0].host}:{cluster.nodes[0].metrics_port}"), topic)


@pytest.fixture
def ask(bare_cli, cluster, scene, monkeypatch):
    """Run a command, in which T and G are the scene's names. By default, the operator declines a second plan."""

    def run(line, meanwhile, answers="y\nn\n"):
        monkeypatch.setattr("sys.stdin", Operator(meanwhile, answers))
        words = [scene.name if word in ("T", "G") else word for word in line.split()]
        return bare_cli("--server", cluster.addresses, "--timeout", "60s", *words)

    return run


def second_plan(outcome):
    assert outcome.code == Exit.FAILURE
    assert "Given up" in outcome.err
    return " ".join(outcome.err.partition(CHANGED)[2].split())


def test_a_reset_that_would_skip_more_shows_a_new_plan(ask, scene):
    scene.publish(5)
    scene.reset("latest")
    assert "at most 5 skipped" in second_plan(ask("group reset G T --to latest", partial(scene.reset, "earliest")))


def test_a_reset_to_the_end_spares_what_arrives_during_its_question_without_asking_again(ask, scene):
    scene.publish(5)
    done = ask("group reset G T --to latest", partial(scene.publish, 3))
    assert "at most 5 skipped" in done.out
    assert len(scene.api.receive(scene.name, scene.name, 3)) == 3


def test_a_rewind_whose_group_has_gone_on_asks_again_and_then_runs(ask, scene):
    scene.bury(1)
    done = ask("group reset G T --to earliest", partial(scene.bury, 11), "y\ny\n")
    assert "Up to 12 dead letters" in done.err.partition(CHANGED)[2]
    assert "The number of replayed messages has risen" in done.err
    assert "12 messages replayed" in done.out


def test_a_purge_that_a_group_would_lose_more_by_shows_a_new_plan(ask, scene):
    scene.publish(10)
    scene.reset("latest")
    assert f"{scene.name} 10 Would purge" in second_plan(ask("topic purge T", partial(scene.reset, "earliest")))


def test_a_purge_spares_what_arrives_during_its_question_without_asking_again(ask, scene):
    scene.publish(10)
    assert "Purged 10 messages" in ask("topic purge T", partial(scene.publish, 3)).out


@pytest.mark.long
@pytest.mark.parametrize(
    ("line", "plan"),
    [
        ("group reset G T --to latest", "at most 2 skipped"),
        ("topic purge T", "Would purge 2 messages"),
        ("topic delete T", "2 messages in"),
    ],
)
def test_a_plan_does_not_hold_for_a_later_topic_of_the_same_name(ask, scene, line, plan):
    scene.publish(5)
    assert plan in second_plan(ask(line, scene.create_again))


def test_a_redrive_whose_dead_letter_is_overtaken_during_its_question_shows_a_new_plan(ask, scene):
    scene.bury(1)
    assert "has overtaken 1 dead letter" in second_plan(ask("dead-letter redrive G T", partial(scene.publish, 1)))


def test_a_deletion_of_dead_letters_spares_later_ones_without_asking_again(ask, scene):
    scene.bury(2)
    assert ask("dead-letter delete G T -o json", partial(scene.bury, 3)).data["deleted"] == 2


@pytest.mark.parametrize(
    ("line", "plan"),
    [
        ("topic delete T", "3 messages in"),
        ("group delete G", "with 3 unfinished messages"),
        ("group leave G T", "give up 3 unread messages"),
    ],
)
def test_a_deletion_that_would_take_more_messages_shows_a_new_plan(ask, scene, line, plan):
    assert plan in second_plan(ask(line, partial(scene.publish, 3)))


def test_a_deletion_whose_plan_holds_asks_once(ask, scene):
    scene.bury(2)
    done = ask("topic delete T", lambda: None)
    assert "2 dead letters will be deleted too" in done.err
    assert done.code == 0


def test_yes_hides_no_warning_of_a_change_of_retention(ask, scene):
    scene.publish(3)
    done = ask("topic update T --retention 1h --yes", None)
    assert "0 messages older than 1h" in done.err
    assert "deleted for good" in done.err


def test_yes_hides_no_warning_that_comes_with_a_question(ask):
    assert "Warning: Their calls in progress will fail." in ask("connection close --user nobody --yes", None).err
