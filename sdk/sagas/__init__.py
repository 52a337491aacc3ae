"""Sagas: steps in several services that all take effect, or are all undone. See docs/guides/sagas.md.

They are built on transactional messages, the inbox and delays, and the broker knows nothing of them.

    definition    `Step`, `Saga` and `AsyncSaga`: what the starter declares
    client        what sagas need of a client, and how they run statements
    protocol      the commands and replies between the starter and the participants
    progress      the state machine of one saga, without I/O
    coordinator   the starter's side: starts a saga, and advances it on each reply
    replies       runs the consumer of the replies in the processes that have the callbacks
    callbacks     the rows by which processes know of each other's callbacks
    timers        finds a reply that its timer has overtaken
    sweep         drives on the sagas whose messages the broker has lost
    ending        an operator's abort and close
    store         its rows in `tallymq_saga`
    metrics       counts them for Prometheus
    participant   the participant's side: wraps the handler of a command, and replies
    barrier       its rows in `tallymq_barrier`
    pruning       deletes the old rows of both tables
"""

from tallymq.sagas.definition import SagaOptions
from tallymq.sagas.protocol import Command, command_of

__all__ = ["Command", "SagaOptions", "command_of"]
