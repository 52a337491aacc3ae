"""Asks every node about itself, and returns the answers in the form that the health checks take."""

import asyncio
import time

from tallymq._shared.cluster.survey import Answer, Survey
from tallymq.proto import admin_pb2 as pb
from tallymq.proto.broker_logic.validation import LIMIT_MAX
from tallymq.service.core.errors import Refused
from tallymq.service.core.forwarding.rpc import Unreachable
from tallymq.service.fronts.http.console.visit import Visit

ANSWER_S_MAX = 3.0


async def survey(visit: Visit, *, with_dead_letters: bool = False) -> Survey:
    """Return all nodes' reports and replicas. A node that does not answer in time is `silent`. Raises Refused."""
    listed = await visit.admin.list_nodes(pb.ListNodesRequest(), visit.principal)
    members = [each for each in listed.nodes if each.stage != pb.NODE_STAGE_REMOVED]
    answers = await asyncio.gather(*(_ask(visit, each, with_dead_letters) for each in members))
    for answer in answers:
        answer.cluster, answer.nodes = listed.cluster, members
    return Survey(listed.cluster, answers, [], {each.node: each for each in members})


def is_leaderless(visit: Visit, shard: int) -> bool:
    """Return whether this server knows no leader of a shard. A call to it would wait until the page's deadline."""
    return not visit.core.forwarding.directory.leader(shard)


async def _ask(visit: Visit, status: pb.NodeStatus, with_dead_letters: bool) -> Answer:
    admin, shards = visit.admin_at(status.node), list[pb.ShardReport]()
    try:
        async with asyncio.timeout(ANSWER_S_MAX):
            before_s = time.time()
            node = await admin.get_node(pb.GetNodeRequest(counts_dead_letters=with_dead_letters), visit.principal)
            after_s = time.time()
            while len(shards) % LIMIT_MAX == 0:
                request = pb.ListShardsRequest(first_shard=shards[-1].status.shard + 1 if shards else 0)
                if not (page := (await admin.list_shards(request, visit.principal)).shards):
                    break
                shards += page
    except TimeoutError:
        return Answer(status.node, status.client_address, silent=f"no answer within {ANSWER_S_MAX:g} s")
    except Unreachable:
        return Answer(status.node, status.client_address, silent=f"{visit.core.node} has no connection to it")
    except Refused as refused:
        return Answer(status.node, status.client_address, silent=refused.detail or refused.message)
    answer = Answer(status.node, status.client_address, report=node.report, shards=shards)
    answer.clock_ahead_ms = node.report.time_ms - (before_s + after_s) * 500
    answer.clock_error_ms = (after_s - before_s) * 500
    return answer
