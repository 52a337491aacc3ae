"""Three nodes go from a release to the current code one at a time, while clients of both versions work."""

import subprocess
import sys
from contextlib import closing, contextmanager

import pytest

from tallymq import Tally
from tallymq.databases.schema import statements
from tests.compatibility import traffic
from tests.compatibility.mixed_features import MixedFeatures
from tests.compatibility.releases import VERSION_0_2, export, python_environment, soak_unless
from tests.compatibility.wire import Wire
from tests.support.nodes import Cluster
from tests.support.releases import LATEST_RELEASE, RELEASES
from tests.support.upgrades import CURRENT, POLL_S, SETTINGS, restart
from tests.support.waiting import wait_for

pytestmark = [pytest.mark.long, pytest.mark.needs_release]

MESSAGES_PER_STEP = 50


class Client:
    """A traffic process and its two databases."""

    def __init__(self, name, code, url, folder):
        self.name, self.code, self.url, self.folder = name, code, url, folder
        self.process = None
        for what in ("sent", "received"):
            with closing(traffic.connect(folder, name, what)) as db:
                db.execute("PRAGMA journal_mode=WAL")
                for statement in (*statements("sqlite"), "CREATE TABLE messages (key TEXT, body TEXT)"):
                    db.execute(statement)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self.process is not None:
            self.process.kill()
            self.process.communicate()

    def start(self):
        command = [sys.executable, "-m", "tests.compatibility.traffic", self.name, self.url, self.folder]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self.process = subprocess.Popen(command, env=python_environment(self.code), text=True, **pipes)

    def stop_sending(self):
        print(file=self.process.stdin, flush=True)
        assert self.process.stdout.readline() == "sent\n"

    def stop(self):
        self.process.communicate(timeout=120)
        assert self.process.returncode == 0
        self.process = None

    def messages(self, what):
        """Return (key, body) of each message, sorted by key and within a key in the order they were noted."""
        assert self.process is None or self.process.poll() is None, f"the {self.name} client failed"
        with closing(traffic.connect(self.folder, self.name, what)) as db:
            return db.execute("SELECT key, body FROM messages ORDER BY key, rowid").fetchall()

    def wait_for_progress(self):
        """Wait until the client has sent more messages, and has received all that it had sent by then."""
        target = len(self.messages("sent")) + MESSAGES_PER_STEP
        wait_for(f"the {self.name} client to send", lambda: len(self.messages("sent")) >= target, pause_s=POLL_S)
        self.wait_to_receive(self.messages("sent"))

    def wait_to_receive(self, sent):
        wait_for(
            f"the {self.name} client to receive", lambda: set(sent) <= set(self.messages("received")), pause_s=POLL_S
        )


def check_that_all_arrived_once_and_in_order(cluster, clients):
    for client in clients:
        client.stop_sending()
    sent = sorted((each for client in clients for each in client.messages("sent")), key=lambda message: message[0])
    with Wire(cluster) as wire:
        wait_for("the last decisions", lambda: not wire.call("ListTransactions", in_doubt=True).in_doubt_total)
        queues = wire.call("GetTopic", name=traffic.TOPIC).topic.queues
    assert sum(queue.next_offset for queue in queues) == len(sent)
    for client in clients:
        client.wait_to_receive(sent)
        client.stop()
        assert client.messages("received") == sent


@contextmanager
def under_load(cluster, released, folder):
    """Start the release and load it. Yield a function that restarts a node and waits until both clients continue."""
    with (
        Client("released", released, cluster.url, folder) as old,
        Client("current", CURRENT, cluster.url, folder) as new,
    ):
        for node in cluster.nodes:
            node.environment = released
        cluster.start()
        cluster.create_topic(traffic.TOPIC, queue_count=3, order="key")
        old.start()
        old.wait_for_progress()

        def switch(node, code):
            restart(cluster, node, code)
            # The current client also connects and shuts down against each mix of versions.
            if new.process is not None:
                new.stop()
            new.start()
            old.wait_for_progress()
            new.wait_for_progress()

        yield switch
        check_that_all_arrived_once_and_in_order(cluster, (old, new))


@pytest.mark.soak
@pytest.mark.parametrize("release", RELEASES)
def test_a_rolling_upgrade_loses_nothing_and_delivers_nothing_rolled_back(release, tmp_path):
    released = export(release, tmp_path / "release")
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster, under_load(cluster, released, tmp_path) as switch:
        first, second, third = cluster.nodes
        # While one node still runs the release, the others can go back to it.
        for node, code in ((first, CURRENT), (second, CURRENT), (first, released), (first, CURRENT), (third, CURRENT)):
            switch(node, code)


@pytest.mark.parametrize(
    "release", [pytest.param(each, marks=soak_unless(each == LATEST_RELEASE)) for each in RELEASES[1:]]
)
def test_messages_and_all_features_keep_working_during_an_upgrade(release, tmp_path):
    released, is_before_0_2 = export(release, tmp_path / "release"), release == "8beba8fb"
    with Cluster.create(tmp_path, 3, SETTINGS) as cluster:
        features = MixedFeatures(cluster, {"released": released, "current": CURRENT}, has_remoting=not is_before_0_2)
        with under_load(cluster, released, tmp_path) as switch, features.running(tmp_path):
            leader_of_metadata, second, third = cluster.nodes
            # Each version serves the metadata to nodes and gateways of both versions.
            for node in (second, leader_of_metadata):
                switch(node, CURRENT)
                (tmp_path / traffic.PAUSE_FILE).touch()
                features.use()
                if is_before_0_2:
                    features.reject_new_access_rules()
                (tmp_path / traffic.PAUSE_FILE).unlink()
            switch(third, CURRENT)
            features.suspend_everywhere()


@pytest.mark.soak
def test_a_trace_claims_nothing_that_an_older_node_cannot_tell(tmp_path):
    released = export(VERSION_0_2, tmp_path / "released")
    with Cluster.create(tmp_path / "cluster") as cluster:
        for node in cluster.nodes:
            node.environment = released
        cluster.start()
        with Tally(cluster.url) as tally:
            tally.admin.create_topic("t", queues=1)
            tally.publish("t", 1, key="k")
            with tally.receive("t", group="failing") as messages:
                next(messages).nack(delay="1h", reason="not stored")
            assert not list(tally.receive("t", group="late", start_at="latest", idle_timeout_s=1))
            found = tally.admin.trace_message("k")
            assert (found.messages, found.is_complete) == ((), False)
            assert "does not support" in found.unchecked[0]
            for node in cluster.nodes:
                assert node.stop() == 0
                node.environment = {}
                node.start()
                node.wait_ready()
                found = tally.admin.trace_message("k")
                assert found.messages or not found.is_complete
            (message,) = wait_for("the message", lambda: tally.admin.trace_message("k").messages)
            assert [(each.state, each.error) for each in message.groups] == [("retrying", None), ("passed", None)]
