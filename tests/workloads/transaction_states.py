"""Query the state of a cluster's transactions."""

from collections import Counter

from tallymq.proto import admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster

PAGE = 1000
ANSWER_S = 30


def is_anything_in_doubt(cluster: Cluster) -> bool:
    """Return whether any node has an in-doubt transaction."""
    return "in doubt" in decided(cluster, in_doubt=True)


def decided(cluster: Cluster, *, in_doubt: bool = False) -> Counter[str]:
    """Count transactions by state and by who decided them. With `in_doubt`, count only the undecided ones."""
    seen: dict[bytes, str] = {}
    for node in cluster.nodes:
        with node.channel() as channel:
            admin = admin_pb2_grpc.AdminStub(channel)
            after = b""
            while True:
                request = admin_pb2.ListTransactionsRequest(in_doubt=in_doubt, limit=PAGE, after=after)
                reply = admin.ListTransactions(request, timeout=ANSWER_S, wait_for_ready=True)
                for one in reply.transactions:
                    state = {1: "in doubt", 2: "committed", 3: "rolled back"}.get(one.state, "?")
                    seen[one.transaction_id] = f"{state} by {one.decided_by}" if one.decided_by else state
                after = reply.next
                if not after:
                    break
    return Counter(seen.values())
