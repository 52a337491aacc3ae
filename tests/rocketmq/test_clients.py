"""The same steps with each official client, against three nodes, without and with authentication."""

import json
import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import dataclass, field
from itertools import count, islice

import grpc
import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto
from google.protobuf.json_format import MessageToDict

from tallymq import Retry, Tally
from tallymq.proto import rocketmq_pb2
from tests.rocketmq.drivers import ClientError, Driver
from tests.service.fronts.rocketmq.support import Client, half, handle_of, next_check
from tests.support.gateways import running_gateways
from tests.support.nodes import QUICK_CHECKS, Cluster
from tests.support.ports import free_port
from tests.support.rocketmq import SETTINGS, command_line
from tests.support.waiting import wait_for

pytestmark = pytest.mark.long

MARKS = {"python": [], "node": [pytest.mark.needs_npm], "java": [pytest.mark.needs_java]}
IN_CI = {("python", "signed")}
TOPICS = {"orders": {}, "fifo": {"order": "key"}, "later": {}, "urgent": {"priority": True}, "halves": {}, "jobs": {}}
NUMBERS = count()


@dataclass
class Deployment:
    cluster: Cluster
    configurations: dict[str, dict]
    """By language."""
    namespace: str = ""
    credential: dict[str, str] = field(default_factory=dict)


def endpoints(nodes, language):
    """The Node.js client takes only one address."""
    return ";".join(each.client_address for each in (nodes[:1] if language == "node" else nodes))


@pytest.fixture(scope="module")
def open_deployment(tmp_path_factory):
    with Cluster.create(tmp_path_factory.mktemp("open"), settings=SETTINGS, tls=False) as cluster:
        for node in cluster.nodes:
            node.program = QUICK_CHECKS
        cluster.start()
        yield Deployment(cluster, {each: {"endpoints": endpoints(cluster.nodes, each)} for each in MARKS})


@pytest.fixture(scope="module")
def signed_deployment(tmp_path_factory):
    """A tenant's user. Node.js goes through a gateway, and Java, with its default of TLS, through its TLS port."""
    folder, tls_address = tmp_path_factory.mktemp("signed"), f"127.0.0.1:{free_port()}"
    (folder / "secrets.key").write_text(secrets.token_hex(32) + "\n")
    with Cluster.create(folder, settings=SETTINGS | {"secrets_key": folder / "secrets.key"}) as cluster:
        for node in cluster.nodes:
            node.program = QUICK_CHECKS
        cluster.start()
        with running_gateways(cluster, settings={"listen_rocketmq_tls": tls_address}) as (gateway,):
            command_line(cluster, "tenant", "create", "acme")
            key = json.loads(command_line(cluster, "user", "create", "acme/shop", "--signing"))
            for role in ("producer", "consumer"):
                command_line(cluster, "acl", "grant", "acme/shop", "--role", role, "--tenant", "acme")
            administrator = json.loads(command_line(cluster, "auth", "enable"))["access_key"]
            signed = {"namespace": "acme", "key_id": key["key_id"], "secret": key["secret"]}
            configurations = {
                "python": signed | {"endpoints": endpoints(cluster.nodes, "python")},
                "node": signed | {"endpoints": gateway.client_address},
                "java": signed | {"endpoints": tls_address, "tls": True},
            }
            yield Deployment(cluster, configurations, "acme/", {"credential": administrator})


class World:
    """A running client with a producer, and topics of its own."""

    def __init__(self, language, deployment, home, stack):
        self.language, self.deployment, self._home = language, deployment, home
        self._prefix = f"{language}{next(NUMBERS)}"
        self.tally = stack.enter_context(Tally(deployment.cluster.url, compression="zstd", **deployment.credential))
        self.client = stack.enter_context(self.another())
        for topic, options in TOPICS.items():
            self.tally.admin.create_topic(self.full(topic), **options)
        self.client("producer", topics=[*map(self.name, TOPICS)])

    def name(self, name):
        return f"{self._prefix}-{name}"

    def full(self, name):
        return self.deployment.namespace + self.name(name)

    def another(self, **changed):
        return Driver(self.language, self._home, **self.deployment.configurations[self.language] | changed)

    def send(self, topic, body, **options):
        return self.client("send", topic=self.name(topic), body=body, **options)

    def subscribe(self, group, topic, **options):
        self.client("subscribe", group=self.name(group), topic=self.name(topic), **options)

    def receive(self, group, wanted):
        found = []

        def has_all():
            found.extend(self.client("receive", group=self.name(group), count=wanted - len(found)))
            return len(found) == wanted

        wait_for(f"{wanted} messages", has_all, pause_s=0)
        return found

    def poll(self, group):
        return self.client("receive", group=self.name(group), count=1)

    def status(self, group):
        return self.tally.admin.describe_group(self.full(group))


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(
            (language, mode),
            id=f"{language}-{mode}",
            marks=marks if (language, mode) in IN_CI else [*marks, pytest.mark.soak],
        )
        for mode in ("open", "signed")
        for language, marks in MARKS.items()
    ],
)
def world(request, tmp_path_factory):
    language, mode = request.param
    with ExitStack() as stack:
        yield World(language, request.getfixturevalue(f"{mode}_deployment"), tmp_path_factory.mktemp("home"), stack)


def bodies(messages):
    return [each["body"] for each in messages]


def test_messages_cross_between_a_simple_consumer_and_the_sdk(world):
    content = {"tag": "paid", "keys": ["a-1", "b-2"], "properties": {"region": "Zürich"}}
    world.send("orders", "filtered out", tag="open")
    sent = world.send("orders", "李雷 pays", **content)
    with world.tally.receive(world.full("orders"), group=world.full("sdk"), tags="paid") as receiver:
        theirs = next(receiver)
        theirs.ack()
    assert (theirs.body.decode(), theirs.tag, sorted(theirs.keys)) == ("李雷 pays", "paid", content["keys"])
    assert [theirs.headers[each].decode() for each in ("region", "rocketmq-message-id")] == ["Zürich", sent["id"]]

    world.subscribe("simple", "orders", expression="paid || refunded")
    message = {"id": sent["id"], "topic": world.name("orders"), "body": "李雷 pays", "group": "", **content}
    assert world.receive("simple", 1) == [message | {"attempt": 1}]
    world.client("invisible", group=world.name("simple"), message=sent["id"], seconds=0)
    assert world.receive("simple", 1) == [message | {"attempt": 2}]
    world.client("invisible", group=world.name("simple"), message=sent["id"], seconds=300)
    world.client("ack", group=world.name("simple"), message=sent["id"])

    large = "compressible " * 1_000
    world.tally.publish(world.full("orders"), large.encode(), tag="refunded", headers={"n": "1"})
    (ours,) = world.receive("simple", 1)
    assert (ours["body"], ours["tag"], ours["properties"]) == (large, "refunded", {"n": "1"})
    world.client("ack", group=world.name("simple"), message=ours["id"])
    # The message that the filter rejects is skipped only once a poll has looked at its queue.
    wait_for("no lag", lambda: world.status("simple").lag == 0 or world.poll("simple"))
    assert world.status("simple").lag == 0
    world.client("close", group=world.name("simple"))


def test_a_delayed_message_arrives_after_its_time_unless_it_is_recalled(world):
    due_ms = (int(time.time()) + 2) * 1_000
    recalled = world.send("later", "recalled", delivery_ms=due_ms + 3_600_000)
    world.send("later", "due", delivery_ms=due_ms)
    assert world.client("recall", topic=world.name("later"), handle=recalled["handle"]) == recalled["id"]
    world.subscribe("waiting", "later")
    assert bodies(world.receive("waiting", 1)) == ["due"]
    # The shards have a clock of their own.
    assert time.time() * 1_000 >= due_ms - 500
    assert not world.tally.admin.list_delayed_messages(world.full("later"))


def test_a_higher_priority_comes_first(world):
    for priority in (1, 9, 5):
        world.send("urgent", str(priority), priority=priority)
    world.subscribe("triage", "urgent")
    assert [bodies(world.receive("triage", 1)) for _ in range(3)] == [["9"], ["5"], ["1"]]


def test_transactions_are_decided_by_a_call_or_by_a_check(world):
    unknown = world.send("halves", "unknown", half=True)
    for body in ("commit by check", "rollback by check"):
        world.send("halves", body, half=True, properties={"order": "7"})
    committed, rolled_back = (world.send("halves", f"by call {n}", half=True)["id"] for n in (1, 2))
    world.client("rollback", message=rolled_back)
    for _ in range(2):
        world.client("commit", message=committed)
    with pytest.raises(ClientError, match="ALREADY_ROLLED_BACK"):
        world.client("commit", message=rolled_back)
    checked = {}
    while not {"unknown", "commit by check", "rollback by check"} <= checked.keys():
        message = world.client.next("checked", world.name("halves"))
        checked[message["body"]] = message
    assert (checked["unknown"]["id"], checked["commit by check"]["properties"]) == (unknown["id"], {"order": "7"})
    world.client("commit", message=unknown["id"])
    world.subscribe("ledger", "halves")
    assert sorted(bodies(world.receive("ledger", 3))) == ["by call 1", "commit by check", "unknown"]
    wait_for(
        "no doubt", lambda: not any(q.in_doubt for q in world.tally.admin.describe_topic(world.full("halves")).queues)
    )
    assert world.tally.admin.describe_topic(world.full("halves")).messages == 3


def test_push_consumers_filter_keep_the_order_retry_and_leave_dead_letters(world):
    for group in ("workers", "ordered"):
        world.tally.admin.create_group(world.full(group), retry=Retry(2, "50ms..50ms"))
    for body, amount in (("too small", "5"), ("done", "500"), ("fail always", "700")):
        world.send("jobs", body, properties={"amount": amount})
    sent = {"lilei": ["1", "fail 2", "3"], "hanmeimei": ["4", "5", "6"]}
    ids = {body: world.send("fifo", body, group=key)["id"] for key, own in sent.items() for body in own}
    world.subscribe("workers", "jobs", expression="amount > 100", sql=True, push=True)
    world.subscribe("ordered", "fifo", push=True)
    for group in ("workers", "ordered"):
        wait_for(f"{group} to finish", lambda g=group: (world.status(g).lag, world.status(g).dead_letters) == (0, 1))

    pushed = world.client.printed("pushed")
    jobs = [(each["body"], each["attempt"]) for each in pushed if each["topic"] == world.name("jobs")]
    assert set(jobs) == {("done", 1), ("fail always", 1), ("fail always", 2)}
    assert {key: [*dict.fromkeys(each["body"] for each in pushed if each["group"] == key)] for key in sent} == sent
    assert bodies(pushed).count("fail 2") >= 2

    topic = "%DLQ%" + world.name("ordered")
    world.client("subscribe", group=world.name("repair"), topic=topic)
    (letter,) = world.receive("repair", 1)
    assert (letter["topic"], letter["id"], letter["group"]) == (topic, ids["fail 2"], "lilei")
    world.client("ack", group=world.name("repair"), message=letter["id"])
    assert not world.tally.admin.list_dead_letters(world.full("ordered"), world.full("fifo"))


def test_another_producer_decides_for_one_that_was_killed(world):
    topic = world.name("orphans")
    world.tally.admin.create_topic(world.full("orphans"))
    with world.another() as doomed:
        doomed("producer", topics=[topic])
        # Its own checker would not know, so the transaction stays in doubt for as long as it lives.
        orphan = doomed("send", topic=topic, body="survivor commits", half=True)
    listed = command_line(world.deployment.cluster, "transaction", "list", "--in-doubt", **world.deployment.credential)
    assert world.full("orphans") + "%rocketmq" in listed
    world.client("survivor", topics=[topic])
    world.subscribe("heirs", "orphans")
    assert [each["id"] for each in world.receive("heirs", 1)] == [orphan["id"]]


@pytest.mark.soak
@pytest.mark.parametrize("language", [pytest.param(each, marks=MARKS[each]) for each in MARKS])
def test_a_wrong_secret_and_another_namespace_are_rejected(signed_deployment, tmp_path, language):
    own = signed_deployment.configurations[language]
    with Tally(signed_deployment.cluster.url, **signed_deployment.credential) as tally:
        for topic in ("acme/guarded", "globex/guarded"):
            tally.admin.create_topic(topic)

    def attempt(changed):
        with Driver(language, tmp_path, **own | changed) as client, pytest.raises(ClientError) as raised:
            client("producer", topics=[]), client("send", topic="guarded", body="rejected")
        return str(raised.value)

    # The Python client logs why it got no route, and raises an exception that does not say it.
    for changed, error in (({"secret": "wrong"}, "UNAUTHENTICATED"), ({"namespace": "globex"}, "PERMISSION_DENIED")):
        assert error in attempt(changed) + "".join(each.read_text() for each in tmp_path.glob("logs/*_python/*"))


@pytest.mark.parametrize("language", [pytest.param(each, marks=MARKS[each]) for each in MARKS])
@pytest.mark.sample(1)
def test_no_transaction_is_lost_or_doubled_when_a_leader_is_killed(open_deployment, tmp_path, language):
    cluster, topic = open_deployment.cluster, f"failover-{language}"
    cluster.create_topic(topic)
    victim = cluster.node(cluster.wait_leaders()[1])
    # Java's client starts at the victim, and has to move.
    nodes = sorted(cluster.nodes, key=lambda each: (each is victim) != (language == "java"))
    nodes = nodes if language == "java" else nodes[:2]
    committed = []

    def produce():
        while len(committed) < 60:
            # After an error, the checker commits what was stored.
            with suppress(ClientError):
                sent = client("send", topic=topic, body="commit", half=True)["id"]
                committed.append(sent)
                client("commit", message=sent)

    with Driver(language, tmp_path, endpoints=endpoints(nodes, language)) as client, ThreadPoolExecutor() as pool:
        client("producer", topics=[topic])
        client("subscribe", group=topic, topic=topic, push=True)
        producing = pool.submit(produce)
        wait_for("load", lambda: len(committed) >= 10 or producing.done(), pause_s=0.001)
        victim.kill()
        producing.result(180)
        victim.start()
        pushed = set()
        while not pushed >= set(committed):
            pushed.add(client.next("pushed", topic)["id"])
    victim.wait_ready()
    with Tally(cluster.url) as tally:
        stored = tally.admin.describe_topic(topic).messages
        with tally.receive(topic, broadcast=True, start_at="earliest") as receiver:
            ids = [each.headers["rocketmq-message-id"] for each in islice(receiver, stored)]
    assert len(set(ids)) == len(ids) >= 60


async def test_a_clients_calls_may_each_reach_another_server(open_deployment):
    cluster = open_deployment.cluster
    cluster.create_topic("spread")
    with running_gateways(cluster) as gateways:
        async with AsyncExitStack() as stack:
            addresses = [each.client_address for each in (*gateways, *cluster.nodes)]
            channels = [await stack.enter_async_context(grpc.aio.insecure_channel(each)) for each in addresses]
            gateway, first, second, third = map(Client, channels)
            checks, given = await gateway.producer("spread"), half("spread", check_after_ms=1_000)
            (identifier,) = {(await each.store(given)).transaction_id for each in (first, second, gateway)}
            assert (await next_check(checks)).transaction_id == f"{identifier}:check"
            assert await third.end(identifier, rocketmq_pb2.COMMIT, "spread") == rocketmq_pb2.OK
            (received,) = await gateway.receive("spread", auto_renew=True)
            assert await first.forward(handle_of(received), "spread") == rocketmq_pb2.OK
            (letter,) = await second.receive("%DLQ%readers")
            assert (await gateway.ack(handle_of(letter), topic="%DLQ%readers")).status.code == rocketmq_pb2.OK


def places(files):
    """Return the type of each field and the number of each enum value in these descriptors, without their package."""
    found = {}
    for file in files:
        for enum in file.get("enumType", ()):
            found |= {(enum["name"], each["name"]): each["number"] for each in enum["value"]}
        for message in file["messageType"]:
            for each in message.get("field", ()):
                kind = each.get("typeName", each["type"]).rpartition(".")[2]
                found[message["name"], each["name"]] = (each["number"], each["label"], kind)
    return found


def test_our_schema_is_part_of_the_official_one(tmp_path):
    with Driver("python", tmp_path, endpoints="127.0.0.1:1") as client:
        official = places(client("schema"))
    ours = places([MessageToDict(FileDescriptorProto.FromString(rocketmq_pb2.DESCRIPTOR.serialized_pb))])
    # We share one reply between methods, and only echo the scheme.
    assert {place for place in ours if ours[place] != official.get(place)} == {
        ("StatusResponse", "status"),
        ("Endpoints", "scheme"),
    }
