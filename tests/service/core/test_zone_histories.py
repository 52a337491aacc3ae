"""Over random histories of operations, what health says about each zone's loss is true, or comes with a notice.

The registry, the placement, the membership changes and the health check are the real ones. Only the test knows where
each machine really stands.
"""

import random
from collections import Counter
from types import SimpleNamespace

import pytest

from tallymq._shared.cluster.health import examine
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as pb
from tallymq.raftlog.membership import Place, changed, initial_configuration
from tallymq.raftlog.node.placement import NodePlace, desired_voters, is_as_desired, next_change
from tallymq.raftlog.settings import Member
from tallymq.service.core.admin.cluster.topology import members_of, next_layout, places_of
from tallymq.txn import machine
from tallymq.txn.metadata import layout
from tallymq.txn.model import commands as c
from tallymq.txn.model.outcomes import Rejection
from tallymq.txn.model.types import NodeStage, OperationStage
from tallymq.txn.queries import lookup
from tests.support.view import SortedView

SECRET = bytes(32)
TOKEN = (SECRET, 1_000, "operator")
OPERATIONS = 12


class History:
    """A cluster that began with three nodes. `machines` has each node's real zone."""

    def __init__(self, seed):
        self.chance = random.Random(seed)
        self.machines = {"n1": "a", "n2": "b", "n3": "c"}
        self.view = SortedView()
        self.index = 0
        for name, zone in self.machines.items():
            self.apply(c.PutNode(name, f"{name}:1", name, 2, zone))
        voters = desired_voters([*map(NodePlace, self.machines)], 0)
        self.shards = dict.fromkeys(range(4), configuration_of(voters))

    @property
    def cluster(self):
        stored = layout.current(self.view)
        return SimpleNamespace(
            layout=stored,
            shards=self.shards,
            initial_replication_factor=3,
            replication_factor=stored.replication_factor or 3,
            is_fully_replicated=False,
        )

    @property
    def places(self):
        return places_of(lookup.nodes(self.view))

    def apply(self, command):
        self.index += 1
        (result,), effects = machine.apply(self.view, c.Entry(self.index, 0, (command,)), metadata_shard=True)
        assert not isinstance(result, Rejection), command
        self.view.fold(effects)

    def desired(self, number):
        return members_of(self.cluster, self.cluster.layout, self.places, number)

    def resize(self, count, factor):
        self.apply(c.PutLayout(next_layout(self.cluster, self.places, count, factor), ()))
        for number in range(len(self.shards), count):
            self.shards[number] = configuration_of(self.desired(number).voters)

    def begin_operation(self):
        self.resize(len(self.shards), self.cluster.replication_factor)
        old = self.chance.choice(self.places).name
        new = f"n{len(self.machines) + 1}"
        zone = self.chance.choice("aabbccd")
        match self.chance.choice(
            ("add", "add", "add without a zone", "replace", "remove", "move", "correct", "resize")
        ):
            case "add":
                self.admit(c.BeginAdd(new, zone, *TOKEN, 32), new, zone)
            case "add without a zone":
                self.admit(c.BeginAdd(new, "", *TOKEN, 32), new, zone)
            case "replace":
                self.admit(c.BeginReplace(old, new, zone, *TOKEN), new, zone)
            case "remove" if len(self.places) > 3:
                self.apply(c.BeginRemove(old, "operator"))
            case "move":
                self.machines[old] = zone
                self.set_zone(old)
            case "correct":
                for place in self.places:
                    self.set_zone(place.name)
            case "resize":
                self.resize(len(self.shards) + self.chance.randrange(4), self.chance.choice((3, 3, 4, 5)))

    def admit(self, command, name, zone):
        self.machines[name] = zone
        self.apply(command)
        self.apply(c.Join(name, SECRET, SECRET, f"{name}:1", name, 2))

    def set_zone(self, name):
        self.apply(c.PutNode(name, f"{name}:1", name, 2, self.machines[name]))

    def move_replicas(self):
        """Make one membership change in each shard that needs one. Return whether any did."""
        members = {place.name: Member(place.name, place.name, 2) for place in self.places}
        zones = {node.name: node.zone for node in lookup.nodes(self.view)}
        unsettled = [number for number, now in self.shards.items() if not is_as_desired(now, self.desired(number))]
        for number in unsettled:
            now = self.shards[number]
            leader = self.chance.choice(now.voters).node
            change = next_change(now, members, self.desired(number), leader, lambda _: True, zones, zones=zones)
            self.index += 1
            self.shards[number] = changed(now, change, self.index)
        return bool(unsettled)

    def survey(self):
        nodes = {
            node.name: pb.NodeStatus(node=node.name, zone=node.zone, stage=f"NODE_STAGE_{node.stage.name}")
            for node in lookup.nodes(self.view)
            if node.stage is not NodeStage.REMOVED
        }
        answers = {name: Answer(name, name, shards=[]) for name in nodes}
        for number, now in self.shards.items():
            voters = [place.node for place in now.voters]
            answers[voters[0]].shards.append(pb.ShardReport(status={"shard": number}, leads=True, voters=voters))
        return Survey("tally", [*answers.values()], [], nodes)

    def stopped_by(self, zone):
        """Return the shards in which the machines outside a zone cannot elect a leader."""
        return [
            number
            for number, now in self.shards.items()
            if sum(self.machines[place.node] != zone for place in now.voters) < len(now.voters) // 2 + 1
        ]


def configuration_of(voters):
    return initial_configuration(tuple(Place(name, name, name, 2) for name in sorted(voters)))


def check_claims(history):
    survey = history.survey()
    health = examine(survey, {}, 0)
    notices = {each.subject for each in health.findings if each.check == "zones"}
    claims = {each.zone: each.stopped_shards for each in health.zones}
    unknown = sorted(name for name, status in survey.addresses.items() if not status.zone)
    if unknown and claims:
        assert ", ".join(unknown) in notices
    for zone in set(history.machines.values()) - {history.machines[name] for name in unknown}:
        assert claims.get(zone, []) == history.stopped_by(zone), zone
        assert (zone in notices) == bool(history.stopped_by(zone)), zone


def check_spread(history):
    """No shard could have fewer voters in its fullest zone."""
    zones = {place.name: place.zone for place in history.places}
    sizes = Counter(zones.values()).values()
    for number, now in history.shards.items():
        fullest = max(Counter(zones[place.node] for place in now.voters).values())
        assert sum(min(size, fullest - 1) for size in sizes) < len(now.voters), number


@pytest.mark.sample(8)
@pytest.mark.parametrize("seed", range(200))
def test_health_is_right_about_the_loss_of_every_zone(seed):
    history = History(seed)
    for _ in range(OPERATIONS):
        history.begin_operation()
        check_claims(history)
        while history.move_replicas():
            check_claims(history)
        if running := lookup.running_operation(history.view):
            history.apply(c.EndOperation(running.operation, OperationStage.DONE, ""))
        check_spread(history)
