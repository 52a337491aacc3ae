"""A library's program on a cluster of its own, which a test may restore or mirror."""

import pytest

from tallymq import Tally
from tests.conformance.broker import Broker
from tests.conformance.faults import Link
from tests.conformance.libraries import LIBRARIES, command_of
from tests.conformance.program import Program
from tests.conformance.rig import Rig
from tests.support.nodes import Cluster
from tests.support.tcp_proxy import TcpProxy

IN_THE_SOAK = [pytest.param(*each.values, marks=[*each.marks, pytest.mark.soak]) for each in LIBRARIES[1:]]


def site(stack, folder, name, library, database):
    """Return a cluster, and a rig for it whose service has not started."""
    cluster = stack.enter_context(Cluster.create(folder / name, node_count=1, settings={"cluster": name}))
    cluster.start()
    program = Program(command_of(library), folder / f"{name}.log")
    stack.callback(program.kill)
    targets = (cluster.addresses, f"127.0.0.1:{database.server.port}")
    links = [Link(stack.enter_context(TcpProxy(target))) for target in targets]
    broker = Broker(stack.enter_context(Tally(cluster.url)), None, database.name)
    broker.allow_attempts(1)
    return cluster, Rig(program, broker, database, *links)
