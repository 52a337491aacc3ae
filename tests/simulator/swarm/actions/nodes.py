"""Operations on the node registry. The new nodes never connect: the Raft level covers moving replicas."""

from tallymq.txn.model import commands as c
from tallymq.txn.model.types import NodeStage, OperationStage
from tallymq.txn.queries import lookup
from tests.simulator.swarm.actions.client import Client, action

SPARES = ("d", "e")
SECRET = bytes(32)


@action("nodes", 4, c.BeginAdd, c.Join, c.BeginRemove, c.BeginReplace, c.CancelOperation, c.EndOperation, c.PutNode)
async def change_nodes(client: Client) -> None:
    """Take a step of the running operation, or begin one."""
    view, name = client.parts.cluster.metadata.view, client.chance.choice(SPARES)
    if not all(lookup.node(view, member.name) for member in client.world.members()):
        # The service answers REGISTRY_NOT_READY.
        return
    running, known = lookup.running_operation(view), lookup.node(view, name)
    token = "", SECRET, client.world.now_ms + 2_000, "operator"
    if running is None and (known is None or known.stage is NodeStage.REMOVED):
        await client.propose(c.BeginAdd(name, *token))
    elif running is None:
        by = client.chance.choice(SPARES)
        await client.propose(c.BeginRemove(name, "operator") if client.maybe() else c.BeginReplace(name, by, *token))
    elif client.maybe(0.2):
        await client.propose(c.CancelOperation(running.operation, "operator"))
    elif new := running.waits_for:
        await client.propose(c.Join(new, SECRET, SECRET, f"{new}.simulated:7070", f"{new}.simulated", 7071))
    else:
        await client.propose(c.EndOperation(running.operation, OperationStage.DONE, ""))


@action("nodes", 0.3, c.PutLayout)
async def drain_node(client: Client) -> None:
    name = client.chance.choice(client.world.members()).name
    await client.admin("DrainNode", node=name)
    await client.pause(1)
    await client.admin("UndrainNode", node=name)


@action("nodes", 0.5, c.Barrier)
async def barrier(client: Client) -> None:
    await client.propose(c.Barrier())
