"""Transaction ids and receipts: opaque, URL-safe strings that hold everything needed to act on them.

A token is `kind and version | numbers | names | checksum` in base64url without padding. The checksum covers the
cluster's name and detects damage and mix-ups. It is not a credential: the shard checks who may do what.
"""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from struct import Struct
from typing import NamedTuple

import xxhash

from tallymq.proto.broker_logic.errors import Error, Refused
from tallymq.proto.broker_logic.model import Handle
from tallymq.txn.model.commands import LeasedRange

CHECKSUM_BYTES = 8
TOKEN_LENGTH_MAX = 1_024


class _Format(NamedTuple):
    prefix: bytes
    numbers: Struct
    name_count: int
    error: Error


_TRANSACTION = _Format(b"T1", Struct(">HQIHQI"), name_count=1, error=Error.ILLEGAL_TRANSACTION_ID)
_RECEIPT = _Format(b"R1", Struct(">HQQ"), name_count=2, error=Error.ILLEGAL_RECEIPT)


class Tokens:
    """Writes and reads the tokens of one cluster."""

    def __init__(self, cluster_name: str) -> None:
        self._seed = xxhash.xxh64_intdigest(cluster_name.encode())

    def transaction_id(self, group: str, handle: Handle) -> str:
        """Return the id of a producer group's transaction."""
        numbers = (handle.shard, handle.index, handle.batch, handle.record, handle.instance, handle.sequence)
        return self._write(_TRANSACTION, numbers, group)

    def transaction(self, transaction_id: str) -> tuple[str, Handle]:
        """Return the producer group and the handle. Raises Refused."""
        numbers, (group,) = self._read(_TRANSACTION, transaction_id, "transaction_id")
        return group, Handle(*numbers)

    def receipt(self, group: str, topic: str, queue: int, lease: int, offset: int) -> str:
        """Return the receipt of a message that is leased to a consumer group."""
        return self._write(_RECEIPT, (queue, lease, offset), group, topic)

    def lease(self, receipt: str, field: str) -> tuple[str, LeasedRange]:
        """Return the consumer group and the leased message. Raises Refused, which names `field`."""
        (queue, lease, offset), (group, topic) = self._read(_RECEIPT, receipt, field)
        return group, LeasedRange(topic, queue, lease, offset, count=1)

    def _write(self, form: _Format, numbers: tuple[int, ...], *names: str) -> str:
        return self._seal(form.prefix + form.numbers.pack(*numbers) + " ".join(names).encode())

    def _seal(self, content: bytes) -> str:
        return urlsafe_b64encode(content + xxhash.xxh64_digest(content, self._seed)).rstrip(b"=").decode()

    def _read(self, form: _Format, token: str, field: str) -> tuple[tuple[int, ...], list[str]]:
        # Tokens that are pasted, or read from a file, often end in a newline.
        token = token.strip()
        if not token:
            raise Refused(Error.MISSING_FIELD, field)
        if len(token) > TOKEN_LENGTH_MAX or not token.isascii():
            raise Refused(form.error, field)
        try:
            content = urlsafe_b64decode(token + "==")[:-CHECKSUM_BYTES]
        except binascii.Error:
            raise Refused(form.error, field) from None
        names = content[len(form.prefix) + form.numbers.size :].decode(errors="replace").split()
        if self._seal(content) != token or not content.startswith(form.prefix) or len(names) != form.name_count:
            raise Refused(form.error, field)
        return form.numbers.unpack_from(content, len(form.prefix)), names
