"""All four libraries name the instance of a MySQL server alike, and tell a restart from a copy of its disk."""

import time

import pytest

from tallymq._db.adapter import adapter_of, drive
from tallymq._db.identity import identify
from tallymq.proto import broker_pb2
from tests.conformance.libraries import LIBRARIES, command_of
from tests.conformance.rig import CHECK_AFTER_MS, expect, scenario
from tests.conformance.runner import assert_conforms

FORMER = "1" * 16
ORIGINAL = "2" * 16


def digits_of(database):
    with database.server.connect() as connection:
        connection.select_db(database.name)
        return drive(adapter_of(connection), connection, identify("mysql")).stamp.text


def prepare(rig, server, instance):
    request = broker_pb2.PrepareTransactionRequest(
        producer_group=rig.broker.group,
        messages=[broker_pb2.Message(topic=rig.broker.outgoing, key="k")],
        check_after_ms=CHECK_AFTER_MS,
        database=server,
        database_instance=instance,
    )
    return rig.broker.stub.Prepare(request).id


def record_instance(rig, server, instance, last_ms):
    row = f"instance {server[:16]} {server[16:]} {instance}"
    rig.database.run(f"INSERT INTO tallymq_relay VALUES ('{row}', 'instance', 1, {last_ms})")


@scenario("checks")
def a_check_tells_a_restart_from_a_copy_of_the_disk(rig):
    own = digits_of(rig.database)
    server = own[:32]
    now_ms = int(time.time() * 1_000)
    record_instance(rig, server, FORMER, now_ms)
    record_instance(rig, server, ORIGINAL, now_ms - 1_000)
    before_restart = prepare(rig, server, FORMER)
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    rig.transfer("first")
    of_original = prepare(rig, server, ORIGINAL)
    decidable = {before_restart, prepare(rig, server, own[32:]), prepare(rig, server, "")}

    foreign = "SELECT producer_group FROM tallymq_relay WHERE owner = 'foreign'"
    rig.wait_for("the copy's note", lambda: rig.database.run(foreign))
    rig.wait_for("the rollbacks", lambda: len(rig.broker.transactions("rolled_back")) == len(decidable))
    expect("in doubt", [each.transaction_id for each in rig.broker.transactions("in_doubt")], [of_original])
    expect("the id to adopt", [each.split()[-1] for each in rig.database.run(foreign)], [server + ORIGINAL])
    rows = rig.database.run("SELECT producer_group FROM tallymq_relay WHERE owner = 'instance' AND token > 1")
    expect("the library's instance", ["".join(each.split()[1:]) for each in rows], [own])


@scenario("checks")
def a_half_message_names_the_instance(rig):
    rig.start(topic="", check_after_ms=CHECK_AFTER_MS)
    rig.commit_unawares(rig.program.begin, "committed")
    rig.program.kill()
    checks = rig.broker.stub.Checks(broker_pb2.ChecksRequest(producer_group=rig.broker.group), timeout=60)
    check = next(checks)
    checks.cancel()
    expect("the database", check.database + check.database_instance, digits_of(rig.database))
    rig.start(topic="")
    rig.expect_agreement()


@pytest.mark.soak
@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize(
    "database",
    [pytest.param("mariadb", marks=pytest.mark.needs_mariadb), pytest.param("mysql", marks=pytest.mark.needs_mysql)],
)
def test_a_library_names_and_compares_instances(library, database, tmp_path):
    scenarios = [a_check_tells_a_restart_from_a_copy_of_the_disk, a_half_message_names_the_instance]
    assert_conforms(command_of(library, database), tmp_path, database, scenarios)
