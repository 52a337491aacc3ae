"""Simulated client RPCs. A request or its response may be lost, which leaves the outcome unknown.

A client is a generator that yields one action at a time: a `Sleep`, or a `Call`, for which it receives an `Answer`.
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from tallymq.raftlog.errors import NotLeader, OutcomeUnknown
from tallymq.txn.model.commands import Command
from tests.simulator.handle import Caller, Handle
from tests.simulator.machine import EPOCH_MS
from tests.workloads.generator import SIMULATED, Steps
from tests.workloads.history import Outcome

if TYPE_CHECKING:
    from tests.simulator.node import Node
    from tests.simulator.world import World

TIMEOUT_US = 2_000_000
PAUSE_US = 60_000


@dataclass(frozen=True, slots=True)
class Sleep:
    """Do nothing for a while."""

    us: int


Answered = Callable[[Any, Exception | None], None]
Ask = Callable[["Node", int, Answered], None]


@dataclass(frozen=True, slots=True)
class Call:
    """Propose a command to a node, or run `ask` on it.

    `then` runs on the node with the command's result, and its return value becomes the response.
    """

    node: str
    shard: int
    command: Command | None
    bodies: Sequence[bytes] = ()
    then: Callable[[Handle, Any], Any] | None = None
    ask: Ask | None = None


@dataclass(frozen=True, slots=True)
class Answer:
    """A call's outcome, with the result or, if it was rejected, the error."""

    outcome: Outcome
    value: Any = None
    is_first: bool = True
    """Whether every earlier attempt definitely had no effect."""


Script = Generator[Sleep | Call, Answer | None]


class Client:
    """Drives one script."""

    timeout_us = TIMEOUT_US

    def __init__(self, world: World, name: str, number: int) -> None:
        self.world = world
        self.name = name
        self.chance = world.random(f"client {name}")
        self.steps = Steps(SIMULATED, self.chance)
        self.instance = (1 << 40) + number
        self.sequence = 0
        self.clocks_ahead_ms: dict[int, int] = {}
        self.finished = False
        self._leaders: dict[int, str] = {}
        self._number = 0
        self._script: Script | None = None

    def start(self, script: Script) -> None:
        self._script = script
        self.world.after(self.chance.randrange(1, 500_000), self._resume, None)

    def _resume(self, answer: Answer | None) -> None:
        assert self._script is not None
        try:
            request = self._script.send(answer)
        except StopIteration:
            self.finished = True
            return
        if isinstance(request, Sleep):
            self.world.after(request.us, self._resume, None)
            return
        self._number += 1
        world = self.world
        world.after(self.timeout_us, self._answered, self._number, Answer(Outcome.UNKNOWN))
        if self.chance.random() >= world.client_loss:
            world.after(self._delay_us(), self._arrive, self._number, request)

    def _delay_us(self) -> int:
        return self.chance.randrange(*self.world.shape.delay_us)

    def _arrive(self, number: int, call: Call) -> None:
        node = self.world.nodes[call.node]
        if not node.alive:
            # The node is down, so the connection is refused: a definite failure.
            self.world.after(self._delay_us(), self._answered, number, Answer(Outcome.REFUSED, None))
            return
        node.do(node.life, self._take, node, number, call)

    def _take(self, node: Node, number: int, call: Call) -> None:
        handle = node.handles[call.shard]
        node.touched = (call.shard,)

        def answered(result: object, error: Exception | None) -> None:
            if isinstance(error, OutcomeUnknown):
                answer = Answer(Outcome.UNKNOWN)
            elif error is not None:
                answer = Answer(Outcome.REFUSED, error)
            else:
                answer = Answer(Outcome.OK, result if call.then is None else call.then(handle, result))
            # Data already handed to the kernel is sent even if the process then exits.
            node.point("before answer")
            if self.chance.random() >= self.world.client_loss:
                self.world.after(self._delay_us(), self._answered, number, answer)

        if call.ask is not None:
            call.ask(node, call.shard, answered)
        elif call.command is not None:
            handle.propose_for(Caller(answered), call.command, call.bodies)

    def _answered(self, number: int, answer: Answer) -> None:
        if number == self._number:
            self._number += 1
            self._resume(answer)

    # Helpers for scripts

    def now_ms(self, shard: int) -> int:
        """Return this client's estimate of a shard's Unix time, corrected by the shard's earlier rejections."""
        return EPOCH_MS + self.world.now_us // 1000 + self.clocks_ahead_ms.get(shard, 0)

    def read(
        self, shard: int, then: Callable[[Handle, Any], Any], tries: int = 6
    ) -> Generator[Sleep | Call, Answer | None, Answer]:
        """Read a shard's state linearizably, without appending an entry."""

        def ask(node: Node, number: int, answered: Answered) -> None:
            handle = node.handles[number]
            handle.read_for(partial(then, handle, None), answered)

        answer: Answer = yield from self.submit(shard, None, (), None, tries, ask)
        return answer

    def submit(
        self,
        shard: int,
        command: Command | None,
        bodies: Sequence[bytes] = (),
        then: Callable[[Handle, Any], Any] | None = None,
        tries: int = 6,
        ask: Ask | None = None,
    ) -> Generator[Sleep | Call, Answer | None, Answer]:
        """Call up to `tries` times until a node answers. Use it only for commands that are safe to retry.

        The outcome is REFUSED only if every attempt definitely had no effect.
        """
        known = True
        for _ in range(tries):
            names = self.world.names
            if self.world.shape.rebalances:
                # Among dozens of nodes a guess rarely hits a replica. A real client gets the leader from any node.
                names = [place.node for place in self.world.roster.newest(shard).voters]
            node = self._leaders.get(shard) or self.chance.choice(names)
            answer = yield Call(node, shard, command, bodies, then, ask)
            assert answer is not None
            self.world.note("answer", self.name, shard, answer.outcome.value)
            if answer.outcome is Outcome.OK:
                self._leaders[shard] = node
                return Answer(Outcome.OK, answer.value, known)
            self._leaders.pop(shard, None)
            if answer.outcome is Outcome.UNKNOWN:
                known = False
            elif isinstance(answer.value, NotLeader) and answer.value.leader:
                self._leaders[shard] = answer.value.leader
            yield Sleep(self.chance.randrange(PAUSE_US // 4, PAUSE_US * 4))
        return Answer(Outcome.REFUSED if known else Outcome.UNKNOWN)
