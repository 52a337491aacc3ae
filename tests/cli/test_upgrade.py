"""What `cluster health` and `node ok-to-stop` say about an upgrade."""

from tallymq._shared.cluster.health import examine
from tallymq._shared.cluster.upgrade import last_old_node_notices
from tallymq.proto import admin_pb2 as admin
from tests.support.cli.answers import NOW_MS, silence, well

OLD = None
NEW = admin.UpgradeStatus(machine_version_max=18, waiting_features=["turns"])
HOLDING = admin.UpgradeStatus(machine_version_max=18, waiting_features=["turns"], holds=True)
FINISHED = admin.UpgradeStatus(machine_version_max=18, holds=True)


def cluster_of(*upgrades):
    whole = well()
    for answer, upgrade in zip(whole.answers, upgrades, strict=True):
        if upgrade is not OLD:
            answer.report.upgrade.CopyFrom(upgrade)
            answer.report.setup.SetInParent()
    return whole


def warns(whole, *stopping):
    return bool(list(last_old_node_notices(set(stopping), whole)))


def test_a_held_upgrade_is_a_notice_that_names_the_features_and_the_command():
    health = examine(cluster_of(HOLDING, HOLDING, OLD), {}, NOW_MS)
    assert health.is_healthy
    (finding,) = health.findings
    assert "These features wait: turns." in finding.message
    assert "`tallymq cluster finish-upgrade`" in finding.action


def test_the_setting_alone_is_no_finding():
    assert not examine(cluster_of(FINISHED, FINISHED, FINISHED), {}, NOW_MS).findings


def test_nodes_that_disagree_on_the_setting_are_named():
    findings = examine(cluster_of(HOLDING, NEW, OLD), {}, NOW_MS).findings
    assert "`hold_upgrades` is set on n1, but not on n2." in [finding.message for finding in findings]


def test_only_the_last_old_nodes_of_an_upgrade_without_a_hold_get_a_warning():
    assert warns(cluster_of(NEW, NEW, OLD), "n3")
    assert warns(cluster_of(NEW, OLD, OLD), "n2", "n3")
    assert not warns(cluster_of(NEW, OLD, OLD), "n3")
    assert not warns(cluster_of(NEW, NEW, OLD), "n2")
    assert not warns(cluster_of(OLD, OLD, OLD), "n3")
    assert not warns(cluster_of(NEW, HOLDING, OLD), "n3")


def test_a_silent_node_is_not_relied_on_to_be_old():
    whole = cluster_of(NEW, OLD, OLD)
    silence(whole, "n2")
    assert warns(whole, "n3")
