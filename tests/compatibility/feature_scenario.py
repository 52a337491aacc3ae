"""Puts every optional feature to use, with whichever TallyMQ Python imports: `feature_scenario.py TENANT FILE`.

FILE is JSON with the servers' addresses, and gets the access keys and what commands print. Whatever the scenario leaves
pending comes due after PENDING_S.
"""

import asyncio
import json
import sys
from pathlib import Path

from tests.compatibility import batches_and_waits, departures, remoting, replays, turns
from tests.compatibility.cli import Cli
from tests.compatibility.device import Device
from tests.compatibility.http_client import Api

PENDING_S = 900
# The data holds these addresses. No other test listens on this loopback address.
HOST = "127.77.0.2"
ENDPOINT_PORT, SOURCE_PORT = 19_001, 19_002
SOURCE = f"{HOST}:{SOURCE_PORT}"


def _lasting_output(administrator: Cli, tenant: str) -> dict:
    """Return what commands print about things that neither time nor messages change."""
    lines = (
        f"tenant show {tenant}",
        f"user show {tenant}/app",
        f"user show {tenant}/reader",
        f"audit list --changes --user {tenant}/app",
        f"topic show {tenant}/jobs",
        f"user show {tenant}/suspended",
        f"user show {tenant}/device",
        "user defaults",
        "tenant defaults",
    )
    return {line: administrator.run(line) for line in lines}


def _users(administrator: Cli, tenant: str) -> dict:
    run = administrator.run
    run(f"tenant create {tenant} --max-topics 4 --max-rate 1000 --max-groups 20")
    keys = {"app": run(f"user create {tenant}/app --signing")["access_key"]}
    run(f"acl grant {tenant}/app --role admin --tenant {tenant}")
    run(f"acl grant {tenant}/app --role producer --topic {tenant}/hooked --producer-group {tenant}/shop")
    keys["deleted"] = run(f"user create {tenant}/reader")["access_key"]
    keys["reader"] = run(f"user add-key {tenant}/reader")["access_key"]
    run(f"user delete-key {tenant}/reader", keys["deleted"].partition(":")[0])
    run(f"acl grant {tenant}/reader --role consumer --topic {tenant}/jobs --group {tenant}/workers")
    run(f"user quota {tenant}/reader --max-connections 3")
    return keys


def _access_rules(administrator: Cli, tenant: str) -> dict:
    run = administrator.run
    run("user defaults --max-in-doubt 50")
    run("tenant defaults --max-connections 500")
    options = {"suspended": "", "expired": f"--expires-after {PENDING_S}s", "device": "--expires-after 1d"}
    keys = {name: run(f"user create {tenant}/{name} {option}")["access_key"] for name, option in options.items()}
    run(f"user suspend {tenant}/suspended")
    run(f"acl grant {tenant}/device --role producer --mqtt-topic", "home/${client_id}/#")
    return keys


def _remoting(administrator: Cli, port: int, name: str) -> str:
    key = administrator.run(f"user create {name} --signing")["access_key"]
    administrator.run(f"topic create {name} --queues 1")
    administrator.run(f"group create {name} --keep-dead-letters 1d")
    administrator.run(f"acl grant {name} --role producer --topic {name} --producer-group {name}")
    administrator.run(f"acl grant {name} --role consumer --topic {name} --group {name}")
    asyncio.run(remoting.leave_work(port, key, name, PENDING_S))
    return key


def _jobs(app: Cli, api: Api, tenant: str) -> None:
    app.run(f"topic create {tenant}/jobs --priority --queues 1 --dedup-window 1d")
    app.run(f"group create {tenant}/workers --topic {tenant}/jobs --tags paid")
    app.run(f"group pause {tenant}/workers")
    for body, query in (("filtered", "tag=due"), ("once", "tag=paid&request_id=r"), ("urgent", "tag=paid&priority=9")):
        api.call(f"POST topics/{tenant}/jobs/messages?{query}", body)


def _devices(app: Cli, address: str, tenant: str) -> None:
    app.run(f"topic create {tenant}/home --queues 1")
    with Device(address, "lamp", app.credential, will=("home/lamp", "will", PENDING_S)) as lamp:
        with Device(address, "phone", app.credential) as phone:
            phone.subscribe("home/#")
            lamp.publish("home/lamp", "seen")
            assert phone.receive(1) == ["seen"]
        lamp.publish("home/lamp", "missed")
        lamp.publish("home/lamp/state", "retained", retain=True)
        lamp.leave_with_will()


def _two_messages(cli: Cli, topic: str) -> None:
    cli.run(f"topic create {topic} --queues 1")
    cli.run(f'message publish {topic} "done"')
    cli.run(f'message publish {topic} "pending" --delay {PENDING_S}s')


def _webhooks(app: Cli, api: Api, tenant: str, secret_file: Path) -> None:
    url, secret = f"http://{HOST}:{ENDPOINT_PORT}/{tenant}", ("--secret-file", secret_file)
    _two_messages(app, f"{tenant}/hooked")
    app.run(f"webhook create {tenant}/hooked {url}/messages --group {tenant}/hook", *secret)
    app.run(f"webhook create --checks {tenant}/shop {url}/checks", *secret)
    app.run(f"group show {tenant}/hook", until=lambda group: [each["floor_offset"] for each in group["queues"]] == [1])
    query = f"producer_group={tenant}/shop&check_after_ms={PENDING_S * 1000}"
    api.call(f"POST topics/{tenant}/hooked/transactions?{query}", "in doubt")


def _mirror(administrator: Cli, source: Cli, name: str, key_file: Path) -> None:
    _two_messages(source, name)
    key_file.write_text(source.run(f"user create {name}")["access_key"])
    source.run(f"acl grant {name} --role consumer --topic {name} --group {name}")
    administrator.run(f"mirror create {name} --from {SOURCE} --topic {name} --from-credential-file", key_file)
    administrator.run(f"mirror show {name}", until=lambda mirror: mirror["copied"] == 1)


def main(tenant: str, file: Path) -> None:
    given = json.loads(file.read_bytes())
    notes = given["notes"]
    for name, server in (("administrator", given["grpc"]), ("source administrator", SOURCE)):
        if name not in notes:
            notes[name] = Cli(server).run("auth enable")["access_key"]
    administrator = Cli(given["grpc"], notes["administrator"])
    keys = _users(administrator, tenant) | _access_rules(administrator, tenant)
    keys["remoting"] = _remoting(administrator, given["remoting"], f"{tenant}-remoting")
    app, api = Cli(given["grpc"], keys["app"]), Api(given["http"], keys["app"])
    _jobs(app, api, tenant)
    _devices(app, given["mqtt"], tenant)
    _webhooks(app, api, tenant, file.with_name("webhook.secret"))
    _mirror(administrator, Cli(SOURCE, notes["source administrator"]), tenant, file.with_name("mirror.key"))
    waits = batches_and_waits.leave_work(administrator, f"{tenant}-waits", PENDING_S)
    notes[tenant] = {"keys": keys, "output": _lasting_output(administrator, tenant), "waits": waits}
    notes[tenant]["turns"] = turns.leave_work(administrator, f"{tenant}-turns", PENDING_S)
    notes[tenant]["departures"] = departures.leave_work(administrator, f"{tenant}-left")
    notes[tenant]["replays"] = replays.leave_work(administrator, f"{tenant}-replays")
    file.write_text(json.dumps(given))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
