"""Compression of message bodies. The libraries are imported on first use."""

from typing import Any, Literal

from tallymq._base.optional import load
from tallymq.exceptions import ConfigurationError, DecodeError
from tallymq.proto import messaging_pb2

Compression = Literal["zstd", "lz4"]

COMPRESS_BYTES_MIN = 1_024
"""Compressing a smaller body costs more than it saves."""
PLAIN_BYTES_MAX = 16 * 1024 * 1024
"""The largest body that is compressed or decompressed. It guards against decompression bombs."""

_NUMBERS = {"zstd": messaging_pb2.COMPRESSION_ZSTD, "lz4": messaging_pb2.COMPRESSION_LZ4}
NAMES = {number: name for name, number in _NUMBERS.items()}


def check_compression(name: str | None) -> None:
    """Raise ConfigurationError unless the algorithm is known and its library is installed."""
    if name is None:
        return
    if name not in _NUMBERS:
        raise ConfigurationError(f'compression is "zstd", "lz4" or None, not {name!r}.')
    _library(name)


def compress(record: messaging_pb2.Record, name: str) -> None:
    """Compress the record's body, if that makes it smaller."""
    plain = record.body
    if not COMPRESS_BYTES_MIN <= len(plain) <= PLAIN_BYTES_MAX:
        return
    body = _library(name).compress(plain)
    if len(body) < len(plain):
        record.body, record.plain_bytes, record.compression = body, len(plain), _NUMBERS[name]


def plain_body(record: messaging_pb2.Record) -> bytes:
    """Return the decompressed body. Raises DecodeError if it is corrupt or too large, or the library is missing."""
    if not record.compression:
        return record.body
    name = NAMES.get(record.compression)
    if name is None:
        raise DecodeError(
            f"The body uses a compression algorithm that this version does not know: {record.compression}."
        )
    size = record.plain_bytes
    if not 1 <= size <= PLAIN_BYTES_MAX:
        raise DecodeError(
            f"The compressed body states an original size of {size} bytes; 1 to {PLAIN_BYTES_MAX} can be read."
        )
    try:
        library = _library(name)
    except ConfigurationError as error:
        raise DecodeError(f"The body cannot be decompressed. {error.message}", hint=error.hint) from error
    stream = library.ZstdDecompressor() if name == "zstd" else library.LZ4FrameDecompressor()
    try:
        body: bytes = stream.decompress(record.body, max_length=size + 1)
    except Exception as error:
        raise DecodeError(f"The body does not decompress with {name}: {error}.") from error
    if not stream.eof or len(body) != size:
        raise DecodeError(f"The body does not decompress with {name} to the {size} bytes that its producer stated.")
    return body


def _library(name: str) -> Any:  # noqa: ANN401 - a module
    if name == "lz4":
        return load("lz4.frame", "LZ4FrameDecompressor", purpose="Compression with lz4", install="lz4")
    try:
        from compression import zstd
    except ImportError as error:
        raise ConfigurationError(
            "Compression with zstd needs the standard module compression.zstd, which this Python was built without.",
            hint="Use a Python that was built with libzstd.",
        ) from error
    return zstd
