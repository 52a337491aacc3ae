"""MySQL's queries that fail at once if another session holds a row that an insert needs."""

from collections.abc import Iterator, Sequence

from tallymq._db.steps import Statement
from tallymq._inbox.copies import rows_of
from tallymq._inbox.sql.key_locks import FencingToken
from tallymq.databases import schema
from tallymq.types import Message

# The account may lack UPDATE on the inbox, which FOR UPDATE needs. MariaDB lacks FOR SHARE, and is taken for MySQL
# behind a proxy that strips comments.
_INBOX_ROW = "(SELECT 1 FROM tallymq_inbox WHERE consumer_group = ? AND message_id = ? /*!80001 FOR SHARE NOWAIT */)"
_KEY_ROW = "(SELECT 1 FROM tallymq_turn WHERE consumer_group = ? AND topic = ? AND turn = ? FOR UPDATE NOWAIT)"


def probes_of(group: str, topic: str, messages: Sequence[Message]) -> Iterator[Statement]:
    """Yield the queries for the inbox rows and key locks of these messages."""
    # Each row has its own SELECT. For an IN list, MySQL may scan the table, and fail on the row of another message.
    selects = [Statement(_INBOX_ROW, [group, name]) for name, _ in rows_of(messages)]
    keys = {FencingToken(each.queue, each.key_hash, each.attempt_token).name for each in messages if each.attempt_token}
    selects += [Statement(_KEY_ROW, [group, topic, key]) for key in keys]
    page_size = schema.IDS_MAX // _KEY_ROW.count("?")
    for start in range(0, len(selects), page_size):
        page = selects[start : start + page_size]
        parameters = [value for each in page for value in each.parameters]
        yield Statement(" UNION ALL ".join(each.sql for each in page), parameters)
