"""An operator who resets a group while it consumes, through the service's own code."""

from collections.abc import Generator

from tallymq.proto import admin_pb2 as pb
from tallymq.raftlog.settings import METADATA_SHARD
from tallymq.service.core.access.authorizer import Principal
from tallymq.service.core.errors import Refused
from tests.simulator.admin_clients import AdminClient
from tests.simulator.calls import Answer, Call, Script, Sleep
from tests.simulator.consumers import GROUPS
from tests.workloads import history
from tests.workloads.history import Outcome

GROUP = GROUPS[1]


class Resetter(AdminClient):
    """Resets one group to the start, the end or a time, and retries each reset until it has succeeded."""

    def run(self) -> Script:
        """Work until the world winds down."""
        chance, number = self.chance, 0
        while not self.world.winding_down:
            yield Sleep(chance.randrange(2_000_000, 10_000_000))
            number += 1
            request = pb.ResetGroupRequest(
                group=GROUP,
                topic=f"topic-{chance.randrange(self.world.topics)}",
                to=chance.choice((pb.RESET_TO_EARLIEST, pb.RESET_TO_LATEST, pb.RESET_TO_TIME)),
                reapply=chance.random() < 0.5,
                request_id=str(number),
            )
            # The simulated consumers have no inbox, and the simulated batches are not records that a check could read.
            request.include_overtaken = not request.reapply
            request.include_second_copies = request.reapply
            if chance.random() < 0.3:
                request.queue = chance.randrange(2 * self.world.shape.shards)
            if request.to == pb.RESET_TO_TIME:
                request.time_ms = self.now_ms(METADATA_SHARD) - chance.randrange(10_000)
            if self.world.is_made:
                yield from self._reset(request)

    def _reset(self, request: pb.ResetGroupRequest) -> Generator[Sleep | Call, Answer | None]:
        began_us, is_first = self.world.now_us, True
        while True:
            answer = yield from self._ask(
                METADATA_SHARD, lambda service: service.admin.reset_group(request, Principal())
            )
            if answer.outcome is Outcome.OK and not isinstance(answer.value, Refused):
                break
            is_first = is_first and answer.outcome is not Outcome.UNKNOWN
            # The shard's clock may be far behind this client's.
            request.time_ms = min(request.time_ms, 1) if isinstance(answer.value, Refused) else request.time_ms
            yield Sleep(300_000)
        # After a lost attempt, the plan in the reply need not be the one that was carried out.
        planned = {each.queue: each.target_offset for each in answer.value.queues if is_first}
        for queue in [request.queue] if request.HasField("queue") else range(2 * self.world.shape.shards):
            offset = 0 if request.to == pb.RESET_TO_EARLIEST else planned.get(queue)
            self.world.record(
                history.Reset(self.name, began_us, self.world.now_us, GROUP, request.topic, queue, offset)
            )
