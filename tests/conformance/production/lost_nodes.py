"""The scenario for a lost node behind one address. The level `network` has the faults that a proxy cannot make."""

from tallymq.proto import broker_pb2_grpc
from tests.conformance.production.secure import secured
from tests.conformance.production.steps import LEASE_MS, expect_committed
from tests.conformance.rig import Rig, scenario
from tests.support.tcp_proxy import TcpProxy


@scenario("node-failures-and-network-partitions")
def a_client_leaves_a_silent_node_behind_a_balancer(rig: Rig) -> None:
    """The node stays frozen, and the balancer still gives it every third connection."""
    with secured(rig) as account:
        nodes = account.secure.cluster.nodes
        lost = account.secure.leader_of(rig.broker.outgoing)
        survivor = next(node for node in nodes if node is not lost)
        with TcpProxy(lost.client_address) as balancer, survivor.channel() as channel:
            rig.broker.stub = broker_pb2_grpc.BrokerStub(channel)
            rig.start(lease_ms=LEASE_MS, **account.settings() | {"node": balancer.address})
            expect_committed(rig.transfer("before"))
            rig.forward(rig.deliver("early"))
            rig.drain(rig.forward)
            rig.expect_agreement()

            balancer.lead_to(*(node.client_address for node in nodes))
            lost.freeze()
            expect_committed(rig.transfer("during"))
            rig.broker.send("late")
            rig.drain(rig.forward)
            rig.expect_handled("before", "early", "during", "late")
            rig.expect_agreement()
            rig.stop()
