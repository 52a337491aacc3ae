"""The transaction as the application sees it: its commits, rollbacks and close() are imitated with checkpoints."""

from tallymq._base.flows import Flow
from tallymq._db import errors
from tallymq._db.guard.attempt import Attempt
from tallymq._db.guard.checkpoints import Checkpoints
from tallymq._db.guard.commit_effects import CHECK_CONSTRAINTS, CommitEffects
from tallymq._db.guard.first_reads import FirstReads
from tallymq._db.guard.history import History
from tallymq._db.guard.link import Link
from tallymq._db.guard.local_settings import LocalSettings
from tallymq._db.guard.messages import Messages
from tallymq._db.guard.policy import Policy
from tallymq._db.guard.state import State
from tallymq._db.guard.undone import ended_unseen, undone
from tallymq._db.steps import Statement


class Transaction:
    """Keeps the checkpoints, the history and the state of one real transaction in step. `link` must be hooked."""

    def __init__(self, link: Link, policy: Policy, attempt: Attempt, messages: Messages, *, has_queried: bool) -> None:
        self._link = link
        self._messages = messages
        self._policy = policy
        self._attempt = attempt
        self.state = State()
        self.checkpoints = link.hooks.checkpoints or Checkpoints(link.dialect, link.execute)
        """An ORM's adapter brings its own, which keep the ORM's state in step."""
        self.history = History(self.checkpoints, is_of_call=False)
        """Covers the whole block, or only the current call of a handler or a task. `begin_call` replaces it."""
        self.effects: CommitEffects | None = None
        """Set on PostgreSQL if commits are imitated, because its COMMIT does more than a savepoint does."""
        if link.dialect == "postgresql" and not policy.only_watches:
            self.effects = CommitEffects(link.execute, LocalSettings(link.execute_ahead, has_queried=has_queried))
        self.first_reads = FirstReads() if link.dialect == "mysql" and policy.is_shared else None
        """Set for a group commit on MySQL, in which the calls share one snapshot."""
        self._has_flushed_last = False
        """Whether the ORM is prepared for the real COMMIT. Its listeners must not run for that commit again."""

    # The application's commits

    def commit(self) -> Flow[None]:
        """Do all that a commit does, except to end the transaction."""
        self.require_usable()
        yield from self.checkpoints.flush()
        yield from self.imitate_effects()
        yield from self.set_checkpoint()

    def imitate_effects(self) -> Flow[bool]:
        """Imitate the side effects of COMMIT. Return whether there were any, even if they cannot be imitated."""
        if self.effects is None:
            return False
        with self._link.own_statements():
            try:
                yield self._link.execute(CHECK_CONSTRAINTS)
            except Exception as error:
                # A COMMIT that fails rolls back. After an earlier error that the application has caught, the
                # transaction stays aborted instead, so that the application cannot go on as if it had committed.
                if errors.IN_FAILED_TRANSACTION not in errors.codes(error):
                    self.history.failed(error)
                    yield from self.rollback()
                raise
            return (yield from self.effects.end(with_tables=True, has_work=self.history.has_uncommitted_work))

    def set_checkpoint(self) -> Flow[None]:
        """Set a checkpoint, so that a later rollback by the application keeps the work done so far."""
        self.require_usable()
        with self._link.own_statements():
            yield from self.checkpoints.set()
        self._committed()

    def adopt_checkpoint(self, name: str) -> None:
        """Record a COMMIT statement that this savepoint has replaced."""
        self.checkpoints.adopt(name)
        self._committed()

    def note_ignored_commit(self) -> None:
        """Record a commit that could set no checkpoint. A later rollback would undo more than intended."""
        self._committed()
        self.checkpoints.forget()

    def _committed(self) -> None:
        self.state.require_no_rollback_due()
        if not self._policy.intercepts:
            # With `guard=False` the application asks for a real commit, which would mark every shared message as done.
            self.require_single("A commit")
        self.history.committed()

    # The application's rollbacks

    def rollback(self) -> Flow[None]:
        """Go back to the last checkpoint.

        If that fails, the error is raised later, so that it does not hide an error of the application.
        """
        loses_work = self._begin_rollback()
        try:
            with self._link.own_statements():
                if self.checkpoints.is_set:
                    yield from self.checkpoints.restore()
                else:
                    yield from self._restart(loses_work=loses_work)
        except BaseException as error:
            self.state.doom()
            # A cancellation or an interrupt must not be held back.
            if not isinstance(error, Exception):
                raise

    def _restart(self, *, loses_work: bool) -> Flow[None]:
        """Serve a rollback that has no checkpoint to return to, with a real rollback and a new transaction."""
        self._attempt.lacked_checkpoint = True
        if loses_work:
            self.note_real_rollback()
        yield from self.checkpoints.restart()
        # The rollback has removed the block's mark, a savepoint that must still exist before COMMIT. If the rollback
        # has only ended a read, the block may still commit, and so gets a new mark.
        if not loses_work and (mark := self._link.adapter.mark()) is not None:
            yield self._link.execute(mark)

    def replace_rollback(self) -> str:
        """Record a ROLLBACK statement, and return the one statement to send in its place."""
        loses_work = self._begin_rollback()
        if self.checkpoints.name:
            return f"ROLLBACK TO SAVEPOINT {self.checkpoints.name}"
        self._attempt.lacked_checkpoint = True
        # The other databases also lose the block's mark. Unlike `_restart`, one statement cannot set it again.
        if loses_work or self._link.dialect != "postgresql":
            self.note_real_rollback()
        # SQLite has no AND CHAIN, so its transaction ends here, and a later statement might commit by itself.
        can_chain = self._link.dialect != "sqlite"
        if self._messages.has_others or not can_chain:
            self.state.doom()
        return "ROLLBACK AND CHAIN" if can_chain else "ROLLBACK"

    def _begin_rollback(self) -> bool:
        """Record the application's rollback. Return whether it loses work if it is real."""
        self.state.refusal_until_rollback = None
        if self.effects is not None:
            # The rollback itself ends the local settings since the last commit.
            self.effects.settings.forget()
        # Programs also roll back to end a read. So a statement that may have written, such as a query that calls a
        # function, counts as work only if an error has forced the rollback.
        loses_work = self.history.would_lose_work(counts_possible_writes=self.history.has_error)
        self.history.rolls_back()
        if not self.checkpoints.is_set:
            self._messages.drop_failures()
        return loses_work

    def note_real_rollback(self) -> None:
        """Record that all of the transaction was rolled back."""
        self.state.rolled_back(undoes_commit=self.history.has_committed)

    def close(self) -> Flow[None]:
        """Imitate close(): undo what followed the last commit. If that loses any work, nothing may commit."""
        # Ask first, because the rollback clears what the history knows.
        drops_work = self.history.has_certain_work
        yield from self.rollback()
        if drops_work:
            self.state.doom()

    # Checks

    def poll(self) -> bool:
        """Return whether the database still has the transaction open, and remember an end. This does no I/O."""
        is_open = self._link.hooks.is_open()
        self.state.has_ended |= not is_open
        return is_open

    def require_usable(self) -> None:
        """Raise if the transaction is doomed or over."""
        if self.state.is_doomed or not self.poll():
            self.state.doom()
            raise self._error()

    def require_single(self, what: str) -> None:
        """Raise if several messages share the transaction. The inbox then runs each in a transaction of its own."""
        if self._policy.is_shared:
            self._attempt.cannot_share = True
            raise self.state.refuse(what)

    def require_committable(self, *, has_messages: bool) -> None:
        """Raise if the owner must not commit."""
        if self.state.is_doomed or (has_messages and self.state.is_rolled_back):
            raise self._error()
        # With `guard=False`, a block's own commit is real. Its changes may have committed without its messages.
        is_watched_block = self._policy.only_watches and not self.history.is_of_call
        if has_messages and self.state.has_ended and is_watched_block:
            raise ended_unseen()

    def _error(self) -> Exception:
        """Return the error that says why the transaction must not go on."""
        if self.state.refusal is not None:
            return self.state.refusal()
        # A transaction that has ended may have committed, unless an error or a rollback explains the end. On PostgreSQL
        # neither leaves the connection without a transaction.
        is_explained = self._link.dialect != "postgresql" and (self.history.has_error or self.history.has_rolled_back)
        return ended_unseen() if self.state.has_ended and not is_explained else undone()

    # The owner's steps

    def begin_call(self) -> Flow[None]:
        """Make the transaction look new to the next call of a handler or a task."""
        with self._link.own_statements():
            if self.effects is not None:
                # In a group commit, the previous call would have had a commit of its own, which ends its local
                # settings.
                yield from self.effects.end(with_tables=False, has_work=self.history.has_uncommitted_work)
            if self._policy.intercepts and self._policy.expects_rollbacks:
                yield from self.checkpoints.set()
            elif self.checkpoints.is_set:
                # This call's rollback must not return to a checkpoint of the previous call, and undo that call's work.
                yield from self.checkpoints.release()
        self.history = History(self.checkpoints, is_of_call=True)
        if self.first_reads is not None:
            self.first_reads.begin_call()

    def flush(self, *, is_last: bool) -> Flow[None]:
        """Have an ORM prepare for a commit, between the calls of a group or after the last call."""
        if self._has_flushed_last:
            return
        yield from self.checkpoints.flush(is_repeat=self.history.are_changes_committed)
        if is_last:
            self._has_flushed_last = True
            self.checkpoints.prepare_real_commit()

    def finish(self) -> Flow[None]:
        """Flush an ORM whose application has committed.

        Otherwise releasing the checkpoint would flush a session's last objects before its listeners have seen them.
        """
        if not self.state.is_doomed and (self.checkpoints.is_set or self.history.has_committed):
            if self.effects is not None:
                # `unknown` refuses the statements that follow a commit. The flush is a part of the real commit, which
                # does those cleanups itself.
                self.effects.unknown.clear()
            yield from self.flush(is_last=True)

    def settle(self) -> Flow[None]:
        """Prepare the real COMMIT to stand for all the imitated ones."""
        yield from self.checkpoints.release()
        if self.effects is not None:
            yield from self.effects.settings.apply_durability(has_work=self.history.has_uncommitted_work)
        if self.history.has_committed and self._link.dialect == "postgresql":
            # After an error that the application caught, COMMIT would roll back silently. This query fails instead.
            yield self._link.execute(Statement("SELECT 1"))

    def needs_own_snapshots(self) -> Flow[bool]:
        """Once the guard has stopped, return whether a call may have read old data from an earlier call's snapshot."""
        if self.first_reads is None:
            return False
        return (yield from self.first_reads.need_own_snapshots(self._link.execute))

    def uses_temporary_tables(self) -> Flow[bool]:
        """Once the guard has stopped, return whether a commit between the calls would have cleaned a table up."""
        if self.effects is None:
            return False
        # This also adds to `unknown` the tables whose ON COMMIT clause cannot be told.
        cleanups = yield from self.effects.cleanups()
        return bool(cleanups or self.effects.unknown)
