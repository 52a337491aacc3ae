"""A fake peer that exchanges relay messages with the service of an in-process node."""

from tallymq.proto import relay_pb2
from tests.support.service.running import Running
from tests.support.waiting import until


class OtherNode:
    """Sends and receives relay messages as a peer would."""

    def __init__(self, node: Running, name: str = "node-2") -> None:
        self._node = node
        self._name = name
        self._read = 0
        self.heard = node.host.services_told.setdefault(name, [])
        node.node.events.peer_connected(name)

    def says(self, what: relay_pb2.Relay) -> None:
        self._node.node.events.peer_message(self._name, what.SerializeToString())

    def opens(self, session: int, instance: int, checks_max: int = 64) -> None:
        opened = relay_pb2.Opened(
            session=session, producer_group="bank-a", instance=instance, client="teller", checks_max=checks_max
        )
        self.says(relay_pb2.Relay(session_changes=relay_pb2.SessionChanges(opened=[opened])))

    async def hears(self) -> relay_pb2.Relay:
        await until(lambda: len(self.heard) > self._read)
        self._read += 1
        return relay_pb2.Relay.FromString(self.heard[self._read - 1])

    def answers(self, question: relay_pb2.Question, commit: bytes = b"", roll_back: bytes = b"") -> None:
        reply = relay_pb2.Reply(
            question=question.question,
            outcome=relay_pb2.OUTCOME_ANSWERED,
            commit_bits=commit,
            roll_back_bits=roll_back,
        )
        self.says(relay_pb2.Relay(reply=reply))
