"""Turns the bytes of a file or a request into text. TallyMQ reads only UTF-8, with or without a byte order mark."""


class NotUtf8(ValueError):
    """The message names the source and the line. It quotes none of the bytes, which may be a secret."""


def utf8_text(content: bytes, name: object, first_line: int = 1) -> str:
    """Return the text without its byte order mark. `name` is the subject of the error's sentence. Raises NotUtf8."""
    # UTF-16 without a byte order mark can be valid UTF-8.
    if b"\0" in content:
        before = content.partition(b"\0")[0]
        found = "a zero byte, as UTF-16 has"
    else:
        try:
            return content.decode("utf-8-sig")
        except UnicodeDecodeError as error:
            before = error.object[: error.start]
            found = "bytes of another encoding"
    line = first_line + before.count(b"\n")
    raise NotUtf8(f"{name} is not UTF-8: line {line} has {found}; convert it to UTF-8")
