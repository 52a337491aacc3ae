"""Turns authorization on in a running cluster."""

from tallymq.admin import AccessKey
from tallymq.admin.access import key_fields
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.support.nodes import Cluster

SECONDS = 60


def enable_authorization(cluster: Cluster, *names: str) -> str:
    """Let these principals use all topics and groups, enforce the grants, and return the key of an administrator."""
    root = AccessKey.generate()
    wanted = (("administer", "topic"), ("administer", "consumer_group"), ("decide", "producer_group"))
    grants = [admin_pb2.Grant(permission=permission, kind=kind, pattern="*") for permission, kind in wanted]
    with cluster.node(cluster.wait_leaders()[0]).channel() as channel:
        admin = admin_pb2_grpc.AdminStub(channel)
        options = {"timeout": SECONDS, "metadata": [(FORWARD_KEY, FORWARD_TO_LEADER)]}
        for name in names:
            admin.AddGrants(admin_pb2.AddGrantsRequest(name=name, grants=grants), **options)
        mode = admin_pb2.AUTH_MODE_ENFORCING
        admin.SetAuthMode(admin_pb2.SetAuthModeRequest(mode=mode, administrator="root", **key_fields(root)), **options)
    return root.credential
