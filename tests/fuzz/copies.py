"""The fuzz targets for data that comes from a backup or from another site."""

from contextlib import suppress

from tallymq.proto.backup_records import Body, decode_bodies, decode_pairs, encode_body, encode_pair
from tallymq.proto.broker_logic.batches import check_batch
from tallymq.proto.messaging_pb2 import Record, RecordBatch
from tallymq.service.core.errors import Refused
from tallymq.service.features.mirrors.copier import decode_batch


def read_chunk(data: bytes) -> None:
    """A chunk is either rejected or decoded whole."""
    with suppress(ValueError):
        assert b"".join(encode_pair(*pair) for pair in decode_pairs(data)) == data
    with suppress(ValueError):
        assert b"".join(map(encode_body, decode_bodies(data))) == data


def chunk_seeds() -> list[bytes]:
    return [2 * encode_pair(b"key", b"value"), 2 * encode_body(Body(7, 2, 40, b"body"))]


def read_mirrored_batch(data: bytes) -> None:
    with suppress(Refused):
        check_batch(decode_batch("orders", data), validate_records=False)


def mirrored_batch_seeds() -> list[bytes]:
    batch = RecordBatch(records=[Record(key=b"k", body=b"one"), Record(body=b"two")]).SerializeToString()
    return [batch, batch[:-1]]
