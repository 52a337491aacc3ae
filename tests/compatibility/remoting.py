"""What a client of RocketMQ's remoting protocol leaves on a cluster, and how another continues from there."""

from contextlib import closing

from tests.service.features.remoting.raw import Code, Raw, Reply, stored_in

COMMIT = 8
IN_20_MINUTES, NEVER = 15, -1


async def leave_work(port: int, key: str, name: str, check_after_s: int) -> None:
    """Leave an offset, a queue lock, a retry, a dead letter and a half message. `name` is the topic and both groups."""
    names = {"topic": name, "group": name}
    with closing(await Raw.open(port, key)) as client:
        await client.fill(b"read", b"retried", b"dead", b"unread", **names)
        await client.beat(**names)
        assert await client.lock(0, **names) == [0]
        _, retried, dead, _ = await client.read(**names)
        for message, level in ((retried, IN_20_MINUTES), (dead, NEVER)):
            assert (await client.send_back(message, level, group=name)).code == Reply.OK
        assert await client.commit(3, **names) == Reply.OK
        assert await client.offset(**names) == 3
        half = {"TRAN_MSG": "true", "PGROUP": name, "CHECK_IMMUNITY_TIME_IN_SECONDS": check_after_s}
        await client.fill(b"in doubt", **names, **half)


async def finish_work(port: int, key: str, name: str, count: int) -> dict[bytes, int]:
    """Commit the half message, and read so many messages from the stored offset. Return how often each was retried."""
    names, found = {"topic": name, "group": name}, []
    with closing(await Raw.open(port, key)) as client:
        await client.ok(Code.HEARTBEAT, {"clientID": client.id, "producerDataSet": [{"groupName": name}]})
        check = await client.next(Code.CHECK_TRANSACTION)
        assert [each.body for each in stored_in(check.body)] == [b"in doubt"]
        await client.ok(Code.END_TRANSACTION, transactionId=check.fields["transactionId"], commitOrRollback=COMMIT)
        await client.beat(**names)
        offset = await client.offset(**names)
        while len(found) < count:
            found += await client.read(found[-1].offset + 1 if found else offset, **names)
    assert len(found) == count, found
    return {each.body: each.retries for each in found}
