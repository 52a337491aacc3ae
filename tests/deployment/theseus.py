"""An operator who follows the deployment page and the growth runbook, and repeats only health and `ok-to-stop`.

There is no systemd here. A node runs the unit's command, and may write only what the unit lets it write.
"""

import json
import re
import shlex
import signal
import sqlite3
import subprocess
import tomllib
from contextlib import closing, contextmanager
from pathlib import Path
from string import Template

from tests.deployment.containers import USER
from tests.deployment.files import ROOT, TIMEOUT_S, output_of, runbook

NAME = "mq.example.com"
UNIT = dict(re.findall(r"^(\w+)=(.*)", (ROOT / "packaging/systemd/tallymqd.service").read_text(), re.MULTILINE))
DATA = f"/var/lib/{UNIT['StateDirectory']}"
START = Template(UNIT["ExecStart"].removeprefix("/usr/local/bin/")).substitute(
    dict([UNIT["Environment"].split("=")], STATE_DIRECTORY=DATA)
)
OWN_SETTINGS = ("node", "members", "joins", "advertise", "peer_ca_key")


def host(number):
    return f"mq{number}.example.com"


class Ship:
    """A cluster whose node-N runs on mqN.example.com."""

    def __init__(self, engine):
        self._engine = engine
        self._home = engine.volume("operator")
        self._machines = {}
        self._banks = None

    def run(self, line):
        ran = self._engine.operator.run("bash", "-o", "pipefail", "-c", line)
        output_of(ran)
        return ran

    def deploy(self):
        init, _start, save_context, health = runbook("deployment", "Three machines")
        self.run(init)
        for number in (1, 2, 3):
            self._engine.container(host(number))
        for number in (1, 2, 3):
            self._install(number, self._home / f"tallymq-cluster/node-{number}")
        self._update_dns()
        self.run(save_context)
        self._engine.operator.shell(health)
        recover, enable = runbook("deployment", "Turning on authorization")
        output_of(self._machines[1].run("bash", "-o", "pipefail", "-c", recover))
        (self._engine.volume("home-1") / "admin.key").rename(self._home / "admin.key")
        self.run(enable)
        self.run("\n".join(["set -e", *runbook("deployment", "Connecting the applications")]))
        self._engine.operator.environment["TALLYMQ_CREDENTIAL_FILE"] = "admin.key"
        self.run("tallymq topic create archive && tallymq message publish archive first-transfer")

    def replace(self, old, *, by, with_key):
        """Replace a node, and return what the first command said."""
        begin, wait, health = runbook("growth", "Replace or remove a node")
        begin = begin.replace("node-2 node-4", f"node-{old} node-{by}").replace(host(4), host(by))
        said = self.run(begin if with_key else re.sub(r"--ca-key \S+", "", begin)).stderr
        self._install(by, self._home / f"node-{by}")
        self.run(wait.replace("ID", re.search(r"operation wait (\d+)", said)[1]))
        leaving = self._machines.pop(old)
        self._update_dns()
        leaving.stop()
        self.run(re.search(r"`(tallymq context add .*?)`", self._engine.operator.shell(health))[1])
        assert not [each for each in self.notices() if host(old) in each]
        self._wait_for_transfers()
        return said

    def make_signer(self, number):
        *edits, reload = runbook("growth", "Keep two signers")
        home = self._engine.volume(f"home-{number}")
        (home / "ca-key.pem").write_bytes((self._home / "tallymq-cluster/ca-key.pem").read_bytes())
        for line in edits:
            outside = line.replace(" /etc/tallymq", f" {self._config(number)}").replace("-o tallymq", f"-o {USER}")
            subprocess.run(["bash", "-c", outside], cwd=home, check=True)
        assert (reload, UNIT["ExecReload"]) == ("systemctl reload tallymqd", "/bin/kill -HUP $MAINPID")
        self._machines[number].send_signal(signal.SIGHUP)
        self._machines[number].wait_until("the key", lambda: number in self.signers())

    def kill(self, number):
        self._machines[number].send_signal(signal.SIGKILL)
        self._machines[number].process.wait(TIMEOUT_S)
        self._wait_for_transfers()

    def restart(self, number):
        self._engine.operator.shell(f"tallymq node ok-to-stop node-{number}")
        self._machines[number].stop()
        self._machines[number].start(*shlex.split(START))
        self._engine.operator.shell("tallymq cluster health")
        self._wait_for_transfers()

    def signers(self):
        shown = {number: self.run(f"tallymq node show node-{number} -o json").stdout for number in self._machines}
        return [number for number, text in shown.items() if re.search(r'"admits": ?true', text)]

    def notices(self):
        findings = json.loads(self._engine.operator.shell("tallymq cluster health -o json"))["findings"]
        return [each["message"] for each in findings if each["check"] in ("nodes", "certificates", "access")]

    def served_by(self, number):
        """Check every front of a node, under its own name and the cluster's. Return the settings that peers share."""
        curl = (
            f"curl -sSL -o /dev/null -w '%{{http_code}}' --cacert tallymq-cluster/ca.pem --connect-to ::{host(number)}:"
        )
        for name in (NAME, host(number)):
            for path in ("/", "/metrics", "/health", "/v1/topics"):
                url = f"https://{name}:7072{path}"
                assert self.run(f'{curl} -H "Authorization: Bearer $(cat admin.key)" {url}').stdout == "200"
            assert self.run(f"{curl} https://{name}:7072/v1/topics").stdout == "401"
        self._engine.point(NAME, [host(number)])
        assert "payouts" in self.run(f"tallymq --server {NAME} topic list").stdout
        self._update_dns()
        text = (self._config(number) / "node.toml").read_text().replace(f"node-{number}", "NODE")
        return {key: value for key, value in tomllib.loads(text).items() if key not in OWN_SETTINGS}

    @contextmanager
    def transfers(self):
        """Move money during the block. No call may fail, and each transfer must arrive once, in its key's order."""
        (self._home / "ca.pem").write_bytes((self._home / "tallymq-cluster/ca.pem").read_bytes())
        (self._home / "banks.py").write_text(Path(__file__).with_name("banks.py").read_text())
        client = "\n".join(runbook("deployment", "Connecting the applications", "python"))
        assert f'"tally://{NAME}:7070"' in client
        for bank in "ab":
            own = re.sub(r'postgresql://[^"]*', f"sqlite:///{bank}.db", client).replace("bank-a", f"bank-{bank}")
            (self._home / f"bank_{bank}.py").write_text(own)
        # Without this, glibc returns only the first address of a name in /etc/hosts.
        (self._home / "host.conf").write_text("multi on\n")
        self._banks = banks = self._engine.container("banks", directory="/operator")
        banks.writable = self._engine.operator.writable
        banks.read_only["/etc/host.conf"] = self._home / "host.conf"
        banks.start("python", "banks.py")
        self._wait_for_transfers()
        yield
        banks.stop()
        sent, received = self._ledger("a"), self._ledger("b")
        assert received == sent
        print(len(sent), "transfers arrived")

    def _ledger(self, bank):
        with closing(sqlite3.connect(self._home / f"{bank}.db")) as db:
            return db.execute("SELECT account, number FROM ledger ORDER BY account, rowid").fetchall()

    def _wait_for_transfers(self):
        before = self._banks.log.read_text().count("credited")
        self._banks.wait_until("transfers", lambda: self._banks.log.read_text().count("credited") >= before + 20)

    def _config(self, number):
        return self._engine.folder / f"etc-{number}"

    def _install(self, number, folder):
        engine, config = self._engine, folder.rename(self._config(number))
        self._machines[number] = machine = engine.container(host(number), directory="/home")
        certificates = UNIT["ReadWritePaths"].removeprefix("-")
        machine.read_only["/etc/tallymq"] = config
        machine.writable = {
            DATA: engine.volume(f"data-{number}"),
            certificates: config / Path(certificates).relative_to("/etc/tallymq"),
            "/home": engine.volume(f"home-{number}"),
        }
        machine.start(*shlex.split(START))

    def _update_dns(self):
        self._engine.point(NAME, map(host, self._machines))
