"""Stored messages as the pages show them."""

from typing import NamedTuple

from tallymq._base.compression import plain_body
from tallymq.exceptions import DecodeError
from tallymq.proto import messaging_pb2
from tallymq.service.fronts.http.console.formats import plain

SHOWN_BYTES_MAX = 64 << 10
PREVIEW_BYTES_MAX = 160
PREVIEWED_PLAIN_BYTES_MAX = 256 << 10
"""A list does not decompress larger bodies."""
HEX_BYTES_MAX = 512


class Body(NamedTuple):
    """The start of a body as text, and what the reader should know about it."""

    text: str
    note: str = ""


def body_of(record: messaging_pb2.Record, bytes_max: int = SHOWN_BYTES_MAX) -> Body:
    """Return a body decompressed and cut: as text if it is UTF-8, else in hexadecimal."""
    try:
        body = plain_body(record)
    except DecodeError as error:
        return Body("", error.message)
    try:
        text = body[:bytes_max].decode()
    except UnicodeDecodeError as error:
        if len(body) <= bytes_max or error.reason != "unexpected end of data":
            shown = body[: min(bytes_max, HEX_BYTES_MAX)]
            return Body(shown.hex(" "), f"Not text: {len(shown):,} of {len(body):,} bytes in hexadecimal.")
        text = body[: error.start].decode()
    lines = text.replace("\r\n", "\n").split("\n")
    text = "\n".join("\t".join(map(plain, line.split("\t"))) for line in lines)
    return Body(text, f"The first {bytes_max:,} of {len(body):,} bytes." if len(body) > bytes_max else "")


def preview_of(record: messaging_pb2.Record) -> str:
    """Return the start of a body, for a list."""
    if record.compression and record.plain_bytes > PREVIEWED_PLAIN_BYTES_MAX:
        return "(compressed)"
    return body_of(record, PREVIEW_BYTES_MAX).text
