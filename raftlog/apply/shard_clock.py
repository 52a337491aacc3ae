"""A shard's time on one node: the timestamps of its entries, and any step that the log has yet to record."""

from collections.abc import Callable, Sequence

from tallymq.raftlog.apply.replica import Replica
from tallymq.raftlog.apply.timestamps import Timestamps
from tallymq.txn.metadata import versioning
from tallymq.txn.model import jumps
from tallymq.txn.model.commands import StepTime
from tallymq.txn.model.draft import reading
from tallymq.txn.model.types import TIME_STEPS_VERSION


class ShardClock:
    """Makes a shard's time step, ahead or back, and ensures that the log records each step.

    After a step, every new entry begins with the StepTime command `unrecorded`, until one of these entries is applied.
    So whichever entries are lost, no replica applies a timestamp from after a step without also applying the step.

    A shard below state machine version 14 records no steps: its time jumps ahead at the start of a leadership, and
    otherwise only slews.
    """

    def __init__(self, stamps: Timestamps, replica: Replica) -> None:
        self._stamps = stamps
        self._replica = replica
        self.unrecorded: StepTime | None = None
        self.last_step: StepTime | None = None
        """The last step of this leadership."""

    @property
    def records_steps(self) -> bool:
        """Whether the shard records steps of its time. Stored data: an old shard does not until it is raised."""
        return versioning.known(reading(self._replica.view)) >= TIME_STEPS_VERSION

    @property
    def recorded_ms(self) -> int:
        """The shard's time, minus any step ahead that is not applied yet. Ages are measured against this time."""
        step = self.unrecorded
        return self._stamps.next_ms() - (max(step.to_ms - step.from_ms, 0) if step else 0)

    @property
    def error_ms(self) -> int:
        """On the leader: how far most clocks are ahead of the shard's time; negative if they are behind."""
        return self._stamps.error_ms()

    @property
    def idle_ms(self) -> int:
        """The age of the last applied entry's timestamp."""
        return self._stamps.next_ms() - self._replica.stamped_ms

    def cutoff_ms(self, age_ms: int) -> int:
        """Return the latest timestamp that is at least `age_ms` old, not counting the time that jumps have skipped."""
        return jumps.cutoff_ms(reading(self._replica.view), self.recorded_ms, age_ms)

    def lead(self, clocks_ms: Callable[[], Sequence[int]]) -> None:
        """Start a leadership. `clocks_ms` returns the wall clocks of a majority."""
        step_ms = self._stamps.lead(self._replica.stamped_ms, clocks_ms)
        self.unrecorded = self.last_step = None
        if step_ms and self.records_steps:
            self.unrecorded = self.last_step = StepTime(self._stamps.last_ms - step_ms, self._stamps.last_ms)

    def follow(self, time_ms: int | None) -> None:
        """Adopt a leader's time, or the wall clock if `time_ms` is None. A follower calls this regularly."""
        self.unrecorded = None
        self._stamps.note(self._replica.stamped_ms)
        self._stamps.follow(time_ms)

    def correct(self) -> int:
        """Step the time if most nodes' clocks have stepped, and return the step or 0.

        The leader calls this regularly.
        """
        self._stamps.note(self._replica.stamped_ms)
        undoable_ms = jumps.undoable_ms(reading(self._replica.view), self._stamps.next_ms())
        return self._step(self._stamps.due_step_ms(undoable_ms))

    def adopt_clocks(self) -> int:
        """On the leader: step to the time of most clocks, which an operator has confirmed. Return the step."""
        return self._step(self.error_ms)

    def _step(self, step_ms: int) -> int:
        if not step_ms or self.unrecorded is not None or not self.records_steps:
            return 0
        self._stamps.step(step_ms)
        self.unrecorded = self.last_step = StepTime(self._stamps.last_ms - step_ms, self._stamps.last_ms)
        return step_ms
