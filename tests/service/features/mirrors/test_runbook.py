"""Runs every command of the runbook, and fails a consumer over to the other site and back."""

import json
import re
import shlex
import shutil
from pathlib import Path

import pytest

from tallymq.cli import main
from tests.service.features.mirrors.bank import Bank, in_order
from tests.support.certificates import Authority
from tests.support.nodes import Cluster
from tests.support.secure import Certificates
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

RUNBOOK = (Path(__file__).parents[4] / "docs/runbooks/second-site.md").read_text(encoding="utf-8")
ONE_WAY, BACK, SECURED, WATCH, RESET, REMOVE = re.findall(r"```sh\n(.*?)```", RUNBOOK.replace("\\\n", ""), re.DOTALL)


@pytest.fixture
def sites(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "secrets").write_text("k" * 32)
    common = {"secrets_key": tmp_path / "secrets"}
    with (
        Cluster.create(tmp_path / "paris", 1, {"cluster": "paris", **common}) as paris,
        Cluster.create(tmp_path / "tokyo", 1, {"cluster": "tokyo", **common}) as tokyo,
    ):
        yield paris, tokyo


@pytest.fixture
def run(sites, capfd):
    def run_lines(text, *options):
        for line in text.replace("$PARIS", sites[0].addresses).replace("$TOKYO", sites[1].addresses).splitlines():
            command, _, file = line.removeprefix("(umask 077; ").removesuffix(")").partition(" > ")
            with pytest.raises(SystemExit) as ended:
                main([*shlex.split(command)[1:], "--timeout", "60s", *options])
            printed = capfd.readouterr()
            assert ended.value.code == 0, printed.err
            if file:
                Path(file).write_text(printed.out)
        return printed.out

    return run_lines


def test_a_consumer_fails_over_and_back_with_its_database(sites, run, tmp_path):
    paris, tokyo = sites
    paris.start()
    tokyo.start()
    run(ONE_WAY + BACK)
    bank = Bank(tmp_path / "bank.db")

    def wait_for_position(site, count):
        def has_followed():
            if "bank" in tally.admin.list_groups():
                return sum(each.ack_offset for each in tally.admin.describe_group("bank").queues) == count
            return False

        with bank.client(site.url, consumes=False) as tally:
            wait_for("the group's position", has_followed, timeout_s=180, pause_s=0.2)

    with bank.client(paris.url, consumes=True) as tally:
        bank.transfer(tally, range(10))
        bank.wait_for(10)
        wait_for_position(tokyo, 10)
    assert re.search(r"transfers +10 +0 +0 ", run(WATCH))
    paris.nodes[0].kill()
    run(RESET)
    with bank.client(tokyo.url, consumes=True) as tally:
        bank.transfer(tally, range(10, 20))
        bank.wait_for(20)
        paris.start()
        wait_for_position(paris, 20)
    with bank.client(paris.url, consumes=True) as tally:
        bank.transfer(tally, range(20, 30))
        bank.wait_for(30)
    assert bank.applied() == in_order(range(30))
    run(REMOVE)
    assert json.loads(run("tallymq --server $TOKYO mirror list -o json")) == []


@pytest.mark.soak
def test_a_mirror_reads_a_secured_source_as_its_user(sites, run, tmp_path):
    authority = Authority(tmp_path / "certs")
    files = authority.issue("node-1")
    shutil.copy(authority.path, "paris-ca.pem")
    (node,) = sites[0].nodes
    node.certificates = Certificates(authority.folder, "node-1")
    node.environment = {"TALLYMQ_SERVER_CERTIFICATE": str(files.certificate), "TALLYMQ_SERVER_KEY": str(files.key)}
    for site in sites:
        site.start()
    tls = "--tls-ca", "paris-ca.pem"
    run(ONE_WAY.splitlines()[0], *tls)
    run(SECURED.replace("--server $PARIS", "--server $PARIS --tls-ca paris-ca.pem"))
    run("tallymq --server $PARIS auth enable > admin.key", *tls)
    run("tallymq --server $PARIS --credential-file admin.key message publish transfers hello --key k", *tls)

    def shown():
        return json.loads(run("tallymq --server $TOKYO mirror show from-paris -o json"))

    wait_for("the copy", lambda: shown()["copied"] == 1)
    audit = run("tallymq --server $TOKYO audit list -o json")
    assert "create_mirror" in audit
    assert "TMQ" not in audit
    run("tallymq --server $PARIS --credential-file admin.key user delete tokyo --yes", *tls)
    run("tallymq --server $PARIS --credential-file admin.key message publish transfers secret --key k", *tls)
    wait_for("the rejection", lambda: shown()["state"] == "retrying")
    assert shown()["copied"] == 1
