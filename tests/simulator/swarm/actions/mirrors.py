"""A mirror, and the other site that the service's own copier reads."""

import asyncio

import google_crc32c

from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.service.features.mirrors.model import CopiedBatch, Page, Read, SourceTopic
from tallymq.txn.model import commands as c
from tallymq.txn.model.mirror import Checkpoint, Copy, Finished, Origin
from tests.simulator.machine import EPOCH_MS
from tests.simulator.swarm.actions.access import caller
from tests.simulator.swarm.actions.client import COPIED, Client, action
from tests.simulator.swarm.actions.producing import KEYS
from tests.simulator.swarm.ledger import Sent

SITE = "elsewhere"
TOPIC = SourceTopic(SITE, queue_count=1, key_queues=1, priority=False, retention_ms=60_000, retention_bytes=0)
PAGE = 3


class Source:
    """Implements a mirror's `Link`. The topic has one queue, and its group has finished the first half."""

    def __init__(self) -> None:
        self.messages: list[Sent] = []

    async def describe(self, topic: str, groups: tuple[str, ...]) -> SourceTopic:
        return TOPIC

    async def read(self, request: Read) -> Page:
        start = request.checkpoints[0].offset if request.checkpoints else 0
        await asyncio.sleep(0.01 if self.messages[start:] else 0.7)
        end = min(start + PAGE, len(self.messages))
        done = (Checkpoint(0, len(self.messages) // 2, 1 << 49),)
        finished = tuple(Finished(group, SITE, 1 << 50, done) for group in request.groups)
        return Page(TOPIC, (Checkpoint(0, end),), tuple(map(self._batch, range(start, end))), finished)

    async def close(self) -> None:
        """Nothing is open."""

    def _batch(self, offset: int) -> CopiedBatch:
        sent = self.messages[offset]
        records = RecordBatch(records=[Record(body=sent.body, key=sent.key.encode(), tag=sent.tag)]).SerializeToString()
        copy = Copy(Origin(SITE, 0, offset + 1, EPOCH_MS + sent.began_us // 1_000), 1, sent.number, 0, offset % 2 == 0)
        return CopiedBatch(copy, records, google_crc32c.value(records))


@action("mirrors", 2, c.StoreCopies, c.AdvanceGroup)
async def publish_elsewhere(client: Client) -> None:
    sent = client.ledger.add(COPIED, client.chance.choice(KEYS), client.world.now_us)
    sent.stored_us = client.world.now_us
    client.world.source.messages.append(sent)


@action("mirrors", 1.5, c.PutMirror, c.DeleteMirror)
async def change_mirror(client: Client) -> None:
    if client.maybe(0.25):
        await client.admin("DeleteMirror", name="mirror")
    else:
        fields = {"servers": ["source.invalid:7070"], "topics": [COPIED], "groups": client.world.shape.groups[:1]}
        await client.admin("CreateMirror", caller(client), name="mirror", **fields)
