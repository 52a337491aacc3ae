"""A group's lag on one queue, as the server and the client compute it."""

from tallymq.proto import admin_pb2 as pb


def unfinished(*, ack_offset: int, next_offset: int, end_offset: int, in_flight: int) -> int:
    """Return how many messages were never delivered, or are `in_flight`: leased, or waiting for a retry or their key.

    The ack watermark bounds the count, because a consumer by offsets can have a retry above its next offset.
    """
    return max(0, min(end_offset - next_offset + in_flight, end_offset - ack_offset))


def queue_lag(queue: pb.GroupQueue) -> int:
    """Return `unfinished` for a position in a reply."""
    in_flight = queue.leased + queue.waiting + queue.behind
    return unfinished(
        ack_offset=queue.floor_offset, next_offset=queue.next_offset, end_offset=queue.end_offset, in_flight=in_flight
    )
