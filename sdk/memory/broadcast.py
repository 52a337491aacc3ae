"""The in-memory broker's broadcast reads. A read that waits is a stream with one request and one reply."""

from tallymq.exceptions import error_of_refusal
from tallymq.memory.state import State
from tallymq.memory.streams import ReplyQueue
from tallymq.proto import messaging_pb2
from tallymq.proto.broker_logic.broadcast import (
    Position,
    ReadOptions,
    ShardPage,
    ShardReader,
    check_read,
    position_of,
    read_options_of,
    read_reply,
    start_offsets,
)
from tallymq.proto.broker_logic.encoding import to_message
from tallymq.proto.broker_logic.errors import Refused
from tallymq.proto.broker_logic.filters import matcher_of
from tallymq.txn.model.answers import TopicInfo


class Reading:
    """One Read call. If it may wait at all, it waits until it has messages: the connection cannot fail unnoticed."""

    def __init__(self, state: State, replies: ReplyQueue) -> None:
        self._state = state
        self._replies = replies
        self._options: ReadOptions | None = None
        self._position: Position | None = None

    @property
    def is_open(self) -> bool:
        """Whether it waits for messages."""
        return self._options is not None

    def received(self, raw: bytes) -> None:
        """Take the request. The broker calls `serve` before it releases its lock."""
        try:
            self._options = read_options_of(messaging_pb2.ReadRequest.FromString(raw))
            check_read(self._options)
        except Refused as refused:
            self._state.fail_stream(self, error_of_refusal(to_message(refused)))

    def left(self) -> None:
        """Stop waiting."""
        self._options = None

    def serve(self) -> None:
        """Reply if there are messages, or if the call does not wait."""
        if (options := self._options) is None:
            return
        try:
            while not (page := self._read(options)).deliveries and page.more:
                pass
        except Refused as refused:
            self._state.fail_stream(self, error_of_refusal(to_message(refused)))
            return
        if page.deliveries or page.missed or not options.wait_ms:
            self._options = None
            self._replies.send(read_reply(page))

    def _read(self, options: ReadOptions) -> ShardPage:
        shard = self._state.shard
        topic = self._state.topic(options.topic)
        position = self._position = (self._position or self._start(options, topic)).on(topic)
        reader = ShardReader(shard.view, shard.read, options, topic.topic_id, matcher_of(options.filter))
        for _ in reader.read(position.by_shard(topic)[shard.number]):
            pass
        position.advance(reader.page)
        position.turn += 1
        reader.page.cursor = position.cursor(self._state.node, topic.name)
        return reader.page

    def _start(self, options: ReadOptions, topic: TopicInfo) -> Position:
        if options.cursor:
            return position_of(options.cursor, self._state.node, topic.name)
        view, queues = self._state.shard.view, range(len(topic.queue_shards))
        return Position(topic.topic_id, start_offsets(view, options, topic.topic_id, queues))
