"""Access keys and an issuer's signing keys are replaced under load, on three nodes and a gateway."""

import asyncio
import time
from collections import Counter
from itertools import count
from pathlib import Path

import grpc
import pytest

from tallymq import AsyncTally
from tallymq.admin import AccessKey
from tallymq.admin.access import key_fields
from tallymq.proto import FORWARD_KEY, FORWARD_TO_LEADER, admin_pb2, admin_pb2_grpc
from tests.service.core.identity.support import Issuer, jwks
from tests.support.credentials import enable_authorization
from tests.support.gateways import running_gateways
from tests.support.nodes import Cluster
from tests.support.waiting import until

ISSUER_KEYS_KEPT = 5
SENDERS = 2
SECONDS = 60

pytestmark = pytest.mark.long


def replace_file(path: Path, text: str) -> None:
    path.with_suffix(".new").write_text(text)
    path.with_suffix(".new").replace(path)


class Load:
    """Publishes, commits, lists and consumes with one client, and counts what has succeeded."""

    def __init__(self, url: str, topic: str, **credential) -> None:
        self.topic, self.sent, self.received = topic, [], Counter()
        self.is_stopping = False
        self.tally = AsyncTally(url, group=topic, timeout_s=SECONDS, **credential)
        self.tally.check(topic)(lambda _message: None)
        self.tally.consumer(topic, group=topic, lease_s=2)(self._take)
        self._numbers = count()

    async def _take(self, message) -> None:
        self.received[message.body] += 1

    async def run(self) -> None:
        async with self.tally:
            await self.tally.start()
            await asyncio.gather(*(self._send() for _ in range(SENDERS)))
            await until(lambda: self.received.keys() == set(self.sent), "all messages are received")

    async def progress(self) -> None:
        before = len(self.sent)
        await until(lambda: len(self.sent) > before + 2 * SENDERS, f"{self.topic} makes progress")

    async def _send(self) -> None:
        while not self.is_stopping:
            published, prepared = (str(next(self._numbers)).encode() for _ in range(2))
            await self.tally.publish(self.topic, published)
            await (await self.tally.prepare(self.topic, prepared)).commit()
            await self.tally.admin.list_topics()
            self.sent += [published, prepared]


@pytest.mark.parametrize("rotations", [3, pytest.param(20, marks=pytest.mark.soak)])
@pytest.mark.soak
async def test_rotations_under_load_fail_no_call(tmp_path, rotations):
    keys, file, issuers = tmp_path / "jwks", tmp_path / "key", [Issuer("0")]
    keys.write_text(jwks(*issuers))
    with Cluster.create(tmp_path, 3, Issuer.SETTINGS | {"jwt_keys": str(keys), "shards": 2}) as cluster:
        cluster.start()
        for topic in ("direct", "gateway", "token"):
            cluster.create_topic(topic, 2)
        root = enable_authorization(cluster, "shop", "jwt:billing")
        with running_gateways(cluster) as (gateway,):
            async with grpc.aio.insecure_channel(cluster.nodes[0].client_address) as channel:
                admin = admin_pb2_grpc.AdminStub(channel)
                options = {"metadata": [("authorization", f"Bearer {root}"), (FORWARD_KEY, FORWARD_TO_LEADER)]}

                async def add_key() -> str:
                    key = AccessKey.generate()
                    await admin.AddUserKey(
                        admin_pb2.AddUserKeyRequest(name="shop", **key_fields(key)), timeout=SECONDS, **options
                    )
                    replace_file(file, key.credential)
                    return key.key_id

                def token() -> str:
                    return issuers[-1].token(exp=int(time.time()) + 3)

                key_id, url = await add_key(), f"tally://{gateway.client_address}"
                loads = [
                    Load(cluster.url, "direct", credential_file=file),
                    Load(url, "gateway", credential_file=file),
                    Load(url, "token", credential=token),
                ]
                async with asyncio.TaskGroup() as tasks:
                    for load in loads:
                        tasks.create_task(load.run())
                    for number in range(1, rotations + 1):
                        await asyncio.gather(*(load.progress() for load in loads))
                        issuers[:] = [*issuers[-ISSUER_KEYS_KEPT:], Issuer(str(number))]
                        replace_file(keys, jwks(*issuers))
                        old = admin_pb2.DeleteUserKeyRequest(name="shop", key_id=key_id)
                        key_id = await add_key()
                        await admin.DeleteUserKey(old, timeout=SECONDS, **options)
                    for load in loads:
                        load.is_stopping = True
        logs = "".join(each.log.read_text() for each in (*cluster.nodes, gateway))
        assert file.read_text().partition(":")[2] not in logs
        assert "eyJ" not in logs
