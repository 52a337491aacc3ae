"""The manual's table of libraries equals the results of the production level."""

import random
import re

import pytest

from tests.conformance.libraries import command_of
from tests.conformance.production.lost_workers import the_batch_of_a_frozen_worker_stops_no_other_key
from tests.conformance.production.secure import secured
from tests.conformance.production.steps import expect_committed
from tests.conformance.rig import scenario
from tests.conformance.runner import PRODUCTION_RULES, PRODUCTION_SCENARIOS, assert_conforms, report, run
from tests.support.paths import ROOT
from tests.support.seeds import SAMPLE_SEED

JAVA = pytest.param("Java", marks=pytest.mark.needs_java)
NODE = pytest.param("Node.js", marks=pytest.mark.needs_npm)
LIBRARIES = ["Python", pytest.param("Go", marks=pytest.mark.needs_go), JAVA, NODE]
DATABASES = [
    pytest.param("postgresql", marks=pytest.mark.needs_postgres),
    pytest.param("mariadb", marks=[pytest.mark.needs_mariadb, pytest.mark.soak]),
]
SOURCES = {
    "Python": "sdk/**/*.py",
    "Go": "clients/go/*.go",
    "Java": "clients/java/*/src/main/java/**/*.java",
    "Node.js": "clients/node/src/*.ts",
}


def column_of(library):
    """Return a library's cells, by the rule that each row links to."""
    table = re.search(r"(^\|.*\n)+", (ROOT / PRODUCTION_RULES).read_text("utf-8"), re.MULTILINE)[0]
    heading, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in table.splitlines())
    return {re.search(r"\(#(.+)\)", row[0])[1]: row[heading.index(library)] for row in rows}


def test_each_scenario_has_a_row_and_each_row_has_a_scenario():
    assert {scenario.rule for scenario in PRODUCTION_SCENARIOS} == set(column_of("Python"))


@pytest.mark.parametrize("library", SOURCES)
def test_the_table_names_only_what_the_source_has(library):
    def names_in(text):
        # Spring spells one setting as fail-fast, failFast or FAIL_FAST.
        return set(re.findall(r"\w+", re.sub(r"[-_]", "", text.lower())))

    source = " ".join(path.read_text("utf-8") for path in ROOT.glob(SOURCES[library]))
    options = " ".join(re.findall(r"`(.+?)`", " ".join(column_of(library).values())))
    assert names_in(options) - names_in(source) == set()


def is_sampled(each, library):
    """CI tries the quick scenarios of each rule on one library. The soak tries all the others."""
    return not each.is_slow and library == random.Random(f"{SAMPLE_SEED} {each.rule}").choice(list(SOURCES))


@pytest.mark.parametrize("is_sample", [True, pytest.param(False, marks=pytest.mark.soak)], ids=["sample", "rest"])
@pytest.mark.parametrize("database", DATABASES)
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_library_does_what_the_table_says(library, database, is_sample, tmp_path):
    scenarios = [each for each in PRODUCTION_SCENARIOS if is_sampled(each, library) == is_sample]
    verdicts = run(command_of(library, database), tmp_path, database, scenarios)
    unmet = [verdict for verdict in verdicts if verdict.result != "passed"]
    denied = {rule for rule, cell in column_of(library).items() if cell == "no"} & {each.rule for each in scenarios}
    assert {verdict.scenario.rule for verdict in unmet} == denied, report(unmet)


@pytest.mark.sample(1)
@pytest.mark.needs_mariadb
@pytest.mark.parametrize("library", LIBRARIES)
def test_other_schemas_and_partitions_on_mariadb(library, tmp_path):
    """Only on MySQL does a library read its tables after the handler, and only there can no INSERT name its key."""
    rules = {"multi-tenancy-a-schema-for-each-tenant", "partitioning-the-inbox"}
    scenarios = [each for each in PRODUCTION_SCENARIOS if each.rule in rules and not each.is_slow]
    assert_conforms(command_of(library, "mariadb"), tmp_path, "mariadb", scenarios)


@pytest.mark.soak
@pytest.mark.needs_mysql
@pytest.mark.parametrize("library", LIBRARIES)
def test_a_frozen_batch_on_mysql(library, tmp_path):
    """Only MySQL cannot wait for less than a second."""
    assert_conforms(command_of(library, "mysql"), tmp_path, "mysql", [the_batch_of_a_frozen_worker_stops_no_other_key])


@pytest.mark.soak
@pytest.mark.needs_postgres
@pytest.mark.parametrize("library", [JAVA, NODE])
def test_a_renewal_replaces_a_connected_channel(library, tmp_path):
    """gRPC reconnects by itself with a channel's first certificate, so these libraries cannot wait for a new one."""

    @scenario("tls-certificate-renewal")
    def renew_while_connected(rig):
        with secured(rig) as account:
            for name in ("client", "renewed"):
                rig.broker.admin.add_grants(name, account.grants)
            rig.start(topic="", **account.settings(with_key=False))
            expect_committed(rig.transfer("before"))
            rig.broker.admin.remove_grants("client", account.grants)
            rig.wait_for("a denied publish", lambda: rig.transfer("denied").outcome() != "committed")
            account.renew_certificate("renewed")
            rig.wait_for("a publish with the new certificate", lambda: rig.transfer("after").outcome() == "committed")

    assert_conforms(command_of(library), tmp_path, scenarios=[renew_while_connected])
