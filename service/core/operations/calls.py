"""How operations are called: by their handlers, so that arguments and results keep their types."""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, Concatenate

from tallymq.service.core.operations.model import Arguments, Operation, Table
from tallymq.service.core.operations.table import OPERATIONS


@dataclass(frozen=True)
class Calls:
    """Calls operations: `await call(TopicAdmin.get_topic, principal, name)`. Raises Refused.

    `run` takes an operation and its positional and named arguments to a node. Replies are given in the name of `node`.
    """

    node: str
    run: Callable[[Operation, Sequence[object], Arguments], Coroutine[Any, Any, Any]]
    table: Table = OPERATIONS

    def __call__[**Parameters, Result](
        self,
        handler: Callable[Concatenate[Any, Parameters], Awaitable[Result]],
        /,
        *positional: Parameters.args,
        **named: Parameters.kwargs,
    ) -> Coroutine[Any, Any, Result]:
        """Run the operation that has this handler."""
        return self.run(self.table.by_handler[handler], positional, named)

    def bind[**Parameters, Result](
        self, handler: Callable[Concatenate[Any, Parameters], Awaitable[Result]]
    ) -> Callable[Parameters, Coroutine[Any, Any, Result]]:
        """Return one operation as a function."""
        operation = self.table.by_handler[handler]
        return lambda *positional, **named: self.run(operation, positional, named)

    def using(self, table: Table) -> Calls:
        """Return the same for the operations of a feature."""
        return Calls(self.node, self.run, table)
