"""`tallymq worker`: finding the client, errors in the name and in the user's code, and draining on SIGTERM."""

import signal
import subprocess
import sys

import pytest

from tallymq import Tally
from tests.cli.started import started
from tests.support.nodes import Cluster
from tests.support.waiting import wait_for

pytestmark = pytest.mark.sample(1, rest="long")

# Each client stops itself after one message, so that the command returns.
SHOP = """
import signal
from tallymq import AsyncTally, Tally

def make():
    client = Tally("memory://")
    client.consumer("t", group="g")(lambda message: (print(message.text()), signal.raise_signal(signal.SIGTERM)))
    client.consumer("other", group="g")(repr)
    client.publish("t", "handled")
    return client

async def make_async():
    client = AsyncTally("memory://")
    client.consumer("t", group="g")(lambda message: (print(message.text()), signal.raise_signal(signal.SIGTERM)))
    await client.publish("t", "handled")
    return client

class Settings:
    factory = make

idle = Tally("memory://")
number = 7
nothing = lambda: None
needy = lambda url: None
failing = lambda: 1 / 0
"""
SLOW = """
import sys
from tallymq import {kind}

tally = {kind}("{url}")

@tally.consumer("{kind}", group="{kind}")
def handle(message):
    print("began", flush=True)
    sys.stdin.readline()
"""


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    files = {
        "shop.py": SHOP,
        "deep/shop_app/__init__.py": "",
        "deep/shop_app/parts.py": SHOP,
        "deep/shop_app/main.py": "from .parts import make\ntally = make()",
        "shop_broken.py": "import shop_lacks_this",
        "shop_typo.py": "def (",
        "json.py": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    for name in [name for name in sys.modules if name.startswith("shop")]:
        del sys.modules[name]


@pytest.mark.parametrize(
    "target", ["shop:make()", "shop:make_async", "shop.py:Settings.factory", "deep/shop_app/main.py"]
)
def test_the_client_is_found_and_run(bare_cli, target):
    ran = bare_cli("worker", target, "--topic", "t")
    assert (ran.code, ran.out, ran.err) == (0, "handled\n", "t: group g, 8 at once\n")


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (":tally", "does not name a client"),
        ("shop:make:x", "does not name a client"),
        ("shop:make(1)", "does not name a client"),
        ("shop_missing.a:tally", "no module shop_missing in"),
        ("shop.idle", "Did you mean shop:idle?"),
        ("shop", "has no tally.\n  hint: Did you mean shop:idle?"),
        ("missing.py:tally", "no Python file"),
        ("deep/:tally", "no Python file"),
        ("json.py", "the name of another module"),
        ("shop:number", "is of type int, not a Tally"),
        ("shop:needy", "function without arguments"),
        ("shop:nothing", "is None, not a Tally"),
        ("shop:idle", "no consumers"),
        ("shop:make_async --group h", "No consumer matches h.\n  hint: It has: t (group g)."),
        ("shop:make_async --listen-http 7074", "--listen-http is HOST:PORT"),
        ("shop:make --server a:1", "--server does not apply"),
    ],
)
def test_a_wrong_name_is_explained_without_a_traceback(bare_cli, words, said):
    ran = bare_cli("worker", *words.split())
    assert ran.code == 2
    assert said in ran.err
    assert "Traceback" not in ran.err


@pytest.mark.parametrize(
    ("target", "said"),
    [("shop_broken", "No module named 'shop_lacks_this'"), ("shop_typo", "SyntaxError"), ("shop:failing", "1 / 0")],
)
def test_an_error_in_the_users_code_keeps_its_traceback(bare_cli, target, said):
    ran = bare_cli("worker", target)
    assert ran.code == 1
    assert said in ran.err
    assert f'{target.partition(":")[0]}.py", line ' in ran.err
    assert "loading.py" not in ran.err


@pytest.mark.long
def test_a_signal_lets_the_running_handler_finish(tmp_path):
    (tmp_path / "json.py").unlink()
    with Cluster.create(tmp_path / "node", node_count=1) as cluster:
        cluster.start()
        for kind, number in (("Tally", signal.SIGTERM), ("AsyncTally", signal.SIGTERM), ("AsyncTally", signal.SIGINT)):
            (tmp_path / f"slow_{kind}.py").write_text(SLOW.format(kind=kind, url=cluster.url))
            with Tally(cluster.url) as tally:
                tally.admin.create_topic(kind)
                tally.publish(kind, "x")
                with started("worker", f"slow_{kind}:tally", limit_s=120, stdin=subprocess.PIPE) as running:
                    assert running.stdout.readline() == "began\n"
                    running.send_signal(number)
                    wait_for("the subscription's end", lambda kind=kind: not tally.admin.describe_group(kind).consumers)
                    assert (running.communicate("\n")[0], running.returncode) == ("", 0)
                assert tally.admin.describe_group(kind).lag == 0
