"""Tally: the blocking client. Thread-safe; its engine has a thread of its own, so it works under any loop or none."""

from __future__ import annotations

import threading
from contextlib import AbstractContextManager
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, TypeVar, Unpack, overload

from tallymq._base.compression import Compression
from tallymq._base.records import outgoing, published
from tallymq._base.settings import settings_of
from tallymq._produce.batcher import HalfHandle
from tallymq._produce.claims import Claim
from tallymq._runtime.host import Host
from tallymq._runtime.registry import Registry
from tallymq._runtime.signals import on_sigterm
from tallymq._transactions import flows
from tallymq._transactions.flows import Ask, Flow, Work
from tallymq._transactions.handles import BaseHalf, BaseTransaction
from tallymq.databases.stack import stack_of
from tallymq.exceptions import ConfigurationError
from tallymq.types import Body, Encoder, MessageOptions, Receipt, Tls

if TYPE_CHECKING:
    from sqlalchemy.orm import Session

Result = TypeVar("Result")


class Tally(Registry):
    """A client of a TallyMQ cluster.

    `url` names one node or more: tally://host:port,host2:port. `group` is the producer group, by which this process and
    its like answer for one another's transactions: all of a group must have the same database. `checker` is where the
    marker rows are: a URL, an SQLAlchemy engine, a pool or a function that connects. `inbox` is the same for consumers
    whose handlers take (message, db). `timeout_s` holds for each call that is not given one; a call ends sooner, after
    a sixth of it and at least 5 s, where no node leads the shard that it needs. `check_by="pg_xact_status"` writes no
    marker rows, on PostgreSQL, at a price: see docs/guides/psycopg.md. With `fallback="outbox"` a database transaction
    does not fail where the service cannot be reached: after `fallback_after_s` its messages go into a table of the same
    database, and out of it, once and in the order of each key, when the service is back. `compression` ("zstd", "lz4";
    it needs the extra of that name) makes bodies of 1 KiB to 16 MiB smaller, where it does; consumers see them as they
    were. `cluster` is the name of the cluster that is meant: nodes of another take nothing. Without it that is the
    cluster of the first node that answers. `encoder` converts values in a body that JSON has no type for: see
    docs/guides/bodies.md. Nothing is connected before the first use or start().
    """

    def __init__(
        self,
        url: str = "tally://localhost:7070",
        *,
        group: str = "",
        checker: object = None,
        inbox: object = None,
        timeout_s: float = 30.0,
        shutdown_timeout_s: float = 30.0,
        check_after_s: float = 0.0,
        check_by: Literal["marker", "pg_xact_status"] = "marker",
        tls: Tls | None = None,
        client: str = "tallymq-python",
        fallback: str = "",
        fallback_after_s: float = 3.0,
        compression: Compression | None = None,
        cluster: str = "",
        encoder: Encoder | None = None,
    ) -> None:
        settings = settings_of(
            url,
            group=group,
            timeout_s=timeout_s,
            shutdown_timeout_s=shutdown_timeout_s,
            check_after_s=check_after_s,
            tls=tls,
            client=client,
            fallback=fallback,
            fallback_after_s=fallback_after_s,
            compression=compression,
            cluster=cluster,
            encoder=encoder,
        )
        super().__init__(settings, checker, inbox, check_by)
        self._host = Host(self)
        self._end = threading.Event()

    @overload
    def publish(
        self, topic: str, body: Body, /, *, timeout_s: float | None = None, **options: Unpack[MessageOptions]
    ) -> Receipt: ...

    @overload
    def publish(
        self,
        session: Session,
        topic: str,
        body: Body,
        /,
        *,
        timeout_s: float | None = None,
        **options: Unpack[MessageOptions],
    ) -> None: ...

    def publish(
        self, *arguments: Any, timeout_s: float | None = None, **options: Unpack[MessageOptions]
    ) -> Receipt | None:
        """Store a message, or, given a bound SQLAlchemy session first, let it go out with the session's commit.

        `body` is bytes, a string, or a value to encode as JSON, such as a dict, a dataclass or a pydantic model.
        Without a session the message is on stable storage of a majority when this returns. With one, the commit raises
        what storing its messages raises, within the shortest `timeout_s` of them.
        Raises TallyError, and TypeError for an argument of a wrong type.
        """
        session, topic, body = published(arguments, options)
        sent = outgoing(topic, body, compression=self.settings.compression, encoder=self.settings.encoder, **options)
        if session is None:
            return self._drive(flows.publish(sent, self._timeout(timeout_s)))
        from tallymq.databases.binding import add

        add(self, session, sent, self._timeout(timeout_s))
        return None

    def prepare(
        self, topic: str, body: Body, *, timeout_s: float | None = None, **options: Unpack[MessageOptions]
    ) -> Half:
        """Store a half message that you decide yourself; @check says what became of it where you cannot.

        No check decides it while this process lives and you hold the Half undecided, however long that takes. Once the
        process is gone, or the Half was dropped undecided, @check decides; without one for the topic a client of the
        group with a checker rolls it back. A client with neither leaves that to the others, after its own end.
        """
        self._need_group("prepare()")
        sent = outgoing(topic, body, compression=self.settings.compression, encoder=self.settings.encoder, **options)
        claim = Claim()
        return Half(self, self._drive(flows.prepare(sent, self._timeout(timeout_s), claim)), claim)

    def transaction(self, connection: object, *, timeout_s: float | None = None) -> Transaction:
        """Open a database transaction whose messages become visible if, and only if, it commits.

        `connection` is of sqlite3, psycopg, PyMySQL or SQLAlchemy, without a transaction open. Leaving the block
        commits, an exception rolls back. Raises ConfigurationError without checker=.
        """
        self._need_checker("transaction()")
        stack = stack_of(connection)
        if stack.is_async:
            raise ConfigurationError("A Tally takes blocking connections.", hint="Use AsyncTally with this one.")
        return Transaction(self, Work(stack, connection, self._timeout(timeout_s), self.by_status))

    def bind(self, target: object) -> None:
        """Let sessions of this Session class, sessionmaker or scoped_session send messages with their commit.

        Then `tally.publish(session, topic, body)`. To bind again changes nothing. Raises ConfigurationError without
        checker=.
        """
        self._need_checker("bind()")
        from tallymq.databases.binding import bind_blocking

        self._bound.append(bind_blocking(self, target, self._drive))

    def start(self, *, timeout_s: float | None = None) -> None:
        """Connect, answer checks from now on, start the consumers: by then, as far as the service is concerned.

        Raises TallyError, and ConfigurationError where a client with a group has neither checker= nor an @check.
        """
        self._asked_to_start = len(self.consumers)
        self._need_answers()
        self._host.run(lambda runtime: runtime.start(self._timeout(timeout_s)))

    def run(self) -> None:
        """Start, and block until Ctrl-C, SIGTERM or close(); then let handlers finish and close.

        A SIGTERM handler of the program is still called, and is back in place when this returns.
        """
        with on_sigterm(self._end.set):
            try:
                self.start()
                while not self._end.wait(0.5):
                    pass
            except KeyboardInterrupt:
                pass
            finally:
                self.close()

    def close(self) -> None:
        """Let handlers finish within `shutdown_timeout_s`, send what is under way, close. Idempotent."""
        self._end.set()
        self._warn_of_idle_consumers()
        self._host.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def _drive(self, flow: Flow[Result]) -> Result:
        """Run a flow: what it asks goes to the engine's thread, what it does happens here."""
        try:
            call = next(flow)
            while True:
                try:
                    value = self._host.run(call.on) if isinstance(call, Ask) else call.run()
                except BaseException as error:  # noqa: BLE001 - the flow says what becomes of it
                    call = flow.throw(error)
                else:
                    call = flow.send(value)
        except StopIteration as stop:
            result: Result = stop.value
            return result


class Transaction(BaseTransaction, AbstractContextManager["Transaction", None]):
    """A database transaction and its messages; see Tally.transaction."""

    def __init__(self, tally: Tally, work: Work) -> None:
        super().__init__(work, tally.settings)
        self._tally = tally

    def __enter__(self) -> Self:
        self._enter()
        try:
            self._tally._drive(flows.begin(self._work))
        except BaseException:
            self._open = False
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._check_process()
        self._open = False
        self._tally._drive(flows.finish(self._work) if error is None else flows.abandon(self._work))


class Half(BaseHalf):
    """A half message; see Tally.prepare. Decide it once; the first decision is final."""

    def __init__(self, tally: Tally, handle: HalfHandle, claim: Claim) -> None:
        super().__init__(handle, claim)
        self._tally = tally

    def commit(self, *, timeout_s: float | None = None) -> None:
        """Make the message visible. Raises AlreadyRolledBack, and OutcomeUnknown after which it may be called again."""
        self._tally._drive(self._decide(True, self._tally._timeout(timeout_s)))

    def rollback(self, *, timeout_s: float | None = None) -> None:
        """Make sure that the message is never visible. Raises AlreadyCommitted, and OutcomeUnknown as for commit."""
        self._tally._drive(self._decide(False, self._tally._timeout(timeout_s)))
