"""Answers for the canned server: a healthy cluster, ways to spoil it, routes and a stored message."""

from tallymq._shared.cluster.health import Health
from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as admin
from tallymq.proto import messaging_pb2 as messaging

NOW_MS = 1_795_365_296_123
DAY_MS = 86_400_000
NAMES = ("n1", "n2", "n3")
IDENTITY = messaging.FrameIdentity(instance=0x5FCA32B1908D4A7E, sequence=7)
STORED = messaging.PublishReply(
    identity=IDENTITY, batches=[messaging.StoredBatch(queue=1, first_offset=41, visible_count=1)]
)


def shard(number: int, node: str) -> admin.ShardReport:
    status = admin.ShardStatus(
        shard=number, leader="n1", term=4, majority_index=5_000, applied_index=5_000, last_index=5_000, health="ok"
    )
    made = admin.ShardReport(status=status, leads=node == "n1", voters=NAMES, time_ms=NOW_MS)
    if node == "n1":
        made.peers.add(node="n2", connected=True, synced_index=5_000)
        made.peers.add(node="n3", connected=True, synced_index=5_000)
    return made


def node_answer(node: str) -> Answer:
    report = admin.NodeReport(
        version="1.0",
        admits=True,
        time_ms=NOW_MS,
        free_bytes=10 << 30,
        free_bytes_min=1 << 30,
        connected_nodes=[name for name in NAMES if name != node],
        certificates=[admin.CertificateStatus(shown_to="peers", end_time_ms=NOW_MS + 15 * DAY_MS)],
    )
    nodes = [admin.NodeStatus(node=name, client_address=f"{name}:7070") for name in NAMES]
    return Answer(node, f"{node}:7070", "", "tally", report, nodes, [shard(0, node), shard(1, node)], 10.0, 2.0)


def well() -> Survey:
    answers = [node_answer(name) for name in NAMES]
    return Survey("tally", answers, [], {status.node: status for status in answers[0].nodes})


def silence(whole: Survey, name: str) -> None:
    place = NAMES.index(name)
    whole.answers[place] = Answer(name, f"{name}:7070", silent="connection refused")


def found(health: Health) -> list[tuple[str, str, str]]:
    return [(finding.check, finding.severity, finding.subject) for finding in health.findings]


def no_leader(whole: Survey) -> None:
    for each in whole.answers:
        each.shards[1].leads = False
        each.shards[1].status.leader = ""


def sick(whole: Survey) -> None:
    whole.answers[2].shards[0].status.health = "the log is damaged"


def behind(whole: Survey) -> None:
    for each in whole.answers[0].shards:
        each.peers[1].behind_entries = 1_001


def stranger(whole: Survey) -> None:
    whole.foreign.append(Answer("n1", "elsewhere:7070", cluster="other"))


def route(queues: int) -> messaging.RouteReply:
    return messaging.RouteReply(topics=[messaging.RouteTopic(topic="transfers", queue_shards=[0] * queues)])
