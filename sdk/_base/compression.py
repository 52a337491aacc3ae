"""Compression of message bodies. The libraries are imported on first use."""

from __future__ import annotations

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
_LIBRARIES = {"zstd": ("zstandard", "ZstdDecompressor"), "lz4": ("lz4.frame", "LZ4FrameDecompressor")}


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
    library = _library(name)
    body = library.ZstdCompressor().compress(plain) if name == "zstd" else library.compress(plain)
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
    try:
        body = (_from_zstd if name == "zstd" else _from_lz4)(library, record.body, size)
    except Exception as error:
        raise DecodeError(f"The body does not decompress with {name}: {error}.") from error
    if body is None or len(body) != size:
        raise DecodeError(f"The body does not decompress with {name} to the {size} bytes that its producer stated.")
    return body


def _from_zstd(library: Any, body: bytes, size: int) -> bytes | None:  # noqa: ANN401 - a module
    # zstandard trusts a size in the frame header over `max_output_size`.
    if library.frame_content_size(body) not in {-1, size}:
        return None
    plain: bytes = library.ZstdDecompressor().decompress(body, max_output_size=size)
    return plain


def _from_lz4(library: Any, body: bytes, size: int) -> bytes | None:  # noqa: ANN401 - a module
    stream = library.LZ4FrameDecompressor()
    plain: bytes = stream.decompress(body, max_length=size + 1)
    return plain if stream.eof else None


def _library(name: str) -> Any:  # noqa: ANN401 - a module
    module, attribute = _LIBRARIES[name]
    return load(module, attribute, purpose=f"Compression with {name}", install=module.partition(".")[0])
