"""Every administrative call has a typed and documented method, which rejects bad arguments before it sends them."""

import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

import tallymq.admin
from tallymq import ConfigurationError, Tally, exceptions
from tallymq.admin import AccessKey, Admin, AsyncAdmin, Grant
from tallymq.proto import admin_pb2

METHODS = [name for name in dir(Admin) if not name.startswith("_")]


def test_every_administrative_call_is_made_by_a_method():
    folder = Path(tallymq.admin.__file__).parent
    search = folder.with_name("_shared") / "message_search"
    source = "".join(path.read_text() for each in (folder, search) for path in each.rglob("*.py"))
    source += (folder.with_name("_base") / "dead_letters.py").read_text()
    calls = admin_pb2.DESCRIPTOR.services_by_name["Admin"].methods
    # A call's path is derived from the name of its request.
    assert [call.name for call in calls if call.input_type.name != f"{call.name}Request"] == []
    assert [call.name for call in calls if not re.search(rf"\bpb\.{call.name}(Request|Reply)[(,)]", source)] == []


def test_every_method_is_documented_for_both_clients():
    for name in METHODS:
        text, parameters = getattr(Admin, name).__doc__, inspect.signature(getattr(AsyncAdmin, name)).parameters
        assert [each for each in parameters if each != "self" and f" {each}: " not in text.replace("**", "")] == []
        assert "Example:" in text, name
        raises = text.partition("Raises:")[2].partition("Example:")[0]
        assert all(hasattr(exceptions, error) for error in re.findall(r"^ {12}(\w+):", raises, re.MULTILINE)), name


@pytest.mark.parametrize(
    "call",
    [
        lambda admin: admin.list_users(),
        lambda admin: admin.create_user("ann", AccessKey.generate(), signing=True),
        lambda admin: admin.cluster_health(),
        lambda admin: admin.add_node("node-2"),
        lambda admin: admin.create_backup("unused"),
    ],
)
def test_a_call_that_needs_a_node_says_so_in_memory(call):
    with Tally("memory://") as tally, pytest.raises(ConfigurationError, match=r"in memory does not support.*real node"):
        call(tally.admin)


@pytest.mark.parametrize(
    ("call", "said"),
    [
        (lambda admin: admin.create_tenant("acme", topics=-1), "topics is invalid"),
        (lambda admin: admin.create_tenant("acme", topcs=1), "topcs is invalid"),
        (lambda admin: admin.describe_user(7), "name is invalid"),
        (lambda admin: admin.create_user("ann", "a secret"), "AccessKey, not str"),
        (lambda admin: admin.add_grants("ann", Grant("publish", "topic", "*")), "list of Grant"),
        (lambda admin: admin.set_auth_mode("on"), "mode is"),
        (lambda admin: admin.set_auth_mode("enforcing", administrator="root"), "go together"),
        (lambda admin: admin.decide_transaction("0" * 32, commit="no", operator="a", reason="b"), "True or False"),
        (lambda admin: admin.add_node("node-2", token_lifetime=60), "token_lifetime is a timedelta"),
        (lambda admin: admin.prune_backups("unused"), "what to keep"),
        (lambda admin: admin.prune_backups("unused", keep=0), "keep is a whole number"),
    ],
)
def test_a_bad_argument_is_named(call, said):
    with Tally("memory://") as tally, pytest.raises(ConfigurationError, match=said):
        call(tally.admin)


@pytest.mark.long
def test_a_program_that_administers_nothing_does_not_import_it():
    code = "import sys, tallymq; tallymq.Tally, tallymq.AsyncTally; "
    code += "print('tallymq.admin' in sys.modules, tallymq.admin.Topic)"
    ran = subprocess.run([sys.executable, "-P", "-c", code], capture_output=True, text=True, check=True, timeout=60)
    assert ran.stdout == "False <class 'tallymq.admin.results.Topic'>\n"
