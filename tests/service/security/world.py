"""A real cluster with a gateway that enforces grants, with the users and resources that the matrix refers to."""

import time
from contextlib import ExitStack, contextmanager

import grpc

from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, messaging_pb2
from tallymq.proto.access_keys import digest_of, generate_key
from tallymq.service.core.simple.tokens import Tokens
from tests.service.core.identity.support import Issuer, jwks
from tests.service.security import calls
from tests.service.security.rows import BODY, KEY, ROWS, Names, messages, routes_of
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.service.running import error_info
from tests.support.waiting import wait_for

FORWARDED = ((FORWARD_KEY, FORWARD_TO_LEADER),)
SETTINGS = {"log_level": "debug", "login_failures_per_second": 0}
SMALL = {"free_bytes_min": 0, "ballast_bytes": 0, "segment_bytes": 4 << 20, "shards": 2}
STEADY = {"election_ms_min": 3_000, "election_ms_max": 4_000}
PATHS = ("direct", "forwarded", "gateway")
TRANSIENT = frozenset(
    {
        *("NOT_LEADER", "OUTCOME_UNKNOWN", "METADATA_BEHIND", "TOPIC_NOT_READY", "REGISTRY_NOT_READY"),
        *("NODE_UNREACHABLE", "NOT_CAUGHT_UP", "OVERLOADED", "LOAD_SHED", "TIMED_OUT"),
    }
)
"""The errors of an election or a busy machine. They say nothing about authorization, so the call is repeated."""


def bearer(credential):
    return (("authorization", f"Bearer {credential}"),) if credential else ()


class World:
    """node-1 leads both shards. `credentials` is by caller, or by the grants of a row. `texts` has every error."""

    def __init__(self, cluster, gateway, issuer, stack):
        self.cluster, self.gateway, self.issuer = cluster, gateway, issuer
        self.servers = dict(zip(PATHS, (*cluster.nodes[:2], gateway), strict=True))
        self.channels = {path: stack.enter_context(server.channel()) for path, server in self.servers.items()}
        self.credentials, self.secrets, self.texts = {"anonymous": ""}, [], []
        self.names = Names()

    def ask(self, rpc, as_caller="administrator", **fields):
        """Return the reply to a call that must succeed."""
        metadata = (*FORWARDED, *bearer(self.credentials.get(as_caller)))

        def attempt():
            try:
                return calls.reply_of(self.channels["direct"], rpc, fields, metadata)
            except grpc.RpcError as error:
                if error_info(error).reason not in TRANSIENT:
                    raise
                return None

        return wait_for(rpc, attempt)

    def results(self, path, row, credential, names=None, *, expects_error=True, claims=()):
        """Return the result and text of a row's call, by gRPC and on each of its HTTP routes."""

        def attempt():
            found = self._call(path, row, names or self.names, (*bearer(credential), *claims), expects_error)
            if TRANSIENT.isdisjoint(result for result, _ in found.values()):
                return found
            self._restore_leaders()
            return None

        return wait_for(f"a final result of {row.rpc}", attempt)

    def _call(self, path, row, names, headers, expects_error):
        metadata = (*headers, *(FORWARDED if path == "forwarded" else ()))
        call = self.channels[path], row.rpc, row.request(names), metadata
        found = {"gRPC": calls.over_grpc(*call, expects_error=expects_error)}
        for route in routes_of(row.rpc):
            found[route.name] = calls.over_http(self.servers[path].metrics_port, route, row.request(names), headers)
        self.texts += [text for result, text in found.values() if result != "OK"]
        return found

    def lead(self, shard, node):
        """Make a node the leader of a shard."""
        row = {"shard": shard, "node": node}
        metadata = (*FORWARDED, *bearer(self.credentials.get("administrator")))

        def transfer():
            return calls.over_grpc(self.channels["direct"], "Admin.TransferShard", row, metadata, expects_error=False)

        wait_for(f"{node} to lead shard {shard}", lambda: transfer()[0] == "OK")

    def _restore_leaders(self):
        for shard in (0, 1):
            self.lead(shard, "node-1")

    def set_up(self):
        self._restore_leaders()
        self._add_resources()
        for name in ("acme", "globex"):
            self.ask("Admin.CreateTenant", name=name)
        self.ask("Admin.CreateUser", name=self.names.user, **KEY)
        self._add_user("no grant", "acme/nobody", ())
        self._add_user("other tenant", "globex/admin", ("administer tenant globex", "decide tenant globex"))
        for number, grants in enumerate(dict.fromkeys(row.grants for row in ROWS)):
            is_tenants = not any(" cluster " in each for each in grants)
            self._add_user(grants, f"{'acme/' if is_tenants else ''}user-{number}", grants)
        key = self._new_key("root")
        self.ask("Admin.SetAuthMode", mode="AUTH_MODE_ENFORCING", administrator="root", **key)
        self.credentials["administrator"] = self.credentials.pop("root")
        self.secrets.append(generate_key()[1])
        self.credentials["bad credential"] = f"{key['key_id']}:{self.secrets[-1]}"
        (route,) = [row for row in ROWS if row.rpc == "Admin.ListTopics"]
        for path in PATHS:
            wait_for("enforcement", lambda path=path: self.results(path, route, "")["gRPC"][0] == "UNAUTHENTICATED")

    def _new_key(self, caller):
        key_id, secret = generate_key()
        self.secrets += [secret, digest_of(secret).hex()]
        self.credentials[caller] = f"{key_id}:{secret}"
        return {"key_id": key_id, "secret_sha256": digest_of(secret).hex()}

    def _add_user(self, caller, name, grants):
        self.ask("Admin.CreateUser", name=name, **self._new_key(caller))
        parts = [dict(zip(("permission", "kind", "pattern"), each.split(" "), strict=True)) for each in grants]
        if parts:
            self.ask("Admin.AddGrants", name=name, grants=parts)

    def _add_resources(self):
        """Create a topic on shard 1, so that its changes are carried out away from the audit log."""
        names = self.names
        while self.ask("Admin.CreateTopic", name=names.topic, queue_count=1) and self._shard() != 1:
            self.ask("Admin.DeleteTopic", name=names.topic)
            self.ask("Admin.PutGroup", name=names.new_group())
        prepared = self.ask("Broker.Prepare", producer_group=names.producers, **messages(names))
        self.ask("Broker.Commit", transaction_id=prepared.transaction_id)
        (received,) = self.ask("Broker.Receive", topic=names.topic, consumer_group=names.group, wait_ms=30_000).messages
        self.ask("Broker.Ack", receipts=[received.receipt])
        later = {"topic": names.topic, "body": BODY.encode(), "delivery_time_ms": int(time.time() + 3_600) * 1_000}
        (delayed,) = self.ask("Broker.Send", messages=[later]).message_ids
        _, handle = Tokens("tests").transaction(prepared.transaction_id)
        self.names = Names(
            topic_id=self.ask("Admin.ScanGroup", group=names.group, topic=names.topic).topic_id,
            message_id=bytes.fromhex(delayed),
            decided_id=bytes.fromhex(received.id),
            transaction=prepared.transaction_id,
            handle=messaging_pb2.Handle(**{each.name: getattr(handle, each.name) for each in _HANDLE}),
            receipt=received.receipt,
        )

    def _shard(self):
        return self.ask("Admin.GetTopic", name=self.names.topic).topic.queues[0].shard


_HANDLE = messaging_pb2.Handle.DESCRIPTOR.fields


@contextmanager
def running_world(folder):
    signing = {"peer_ca_key": folder / "certs" / "ca-key.pem"}
    issuer, keys = Issuer(), folder / "jwks"
    keys.write_text(jwks(issuer))
    tokens = Issuer.SETTINGS | {"jwt_keys": keys}
    with Cluster.create(folder, 3, SETTINGS | SMALL | STEADY | signing | tokens) as cluster, ExitStack() as stack:
        cluster.start()
        (gateway,) = stack.enter_context(running_gateways(cluster, settings=SETTINGS))
        world = World(cluster, gateway, issuer, stack)
        world.set_up()
        yield world
