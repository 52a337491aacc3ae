"""Passes a MySQL password that is not ASCII to PyMySQL and aiomysql."""


def sent_as_utf8(password: str) -> str:
    """Return the text that these drivers send as the password's UTF-8.

    The server compares bytes, and nearly every client sets a password in UTF-8. These drivers encode it as Latin-1.
    """
    return password.encode().decode("latin-1")
