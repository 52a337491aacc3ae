"""Encoding and parsing join tokens."""

import hashlib
import string

import pytest

from tallymq.service.auth.tokens import Token, TokenUnreadable, parse

SECRET = bytes(range(32))
AUTHORITY = bytes(range(200, 232))
ALL = [
    Token("node-4", SECRET, AUTHORITY, is_tls=True),
    Token("node-4", SECRET, AUTHORITY, is_tls=False),
    Token("a.b_c-d.e", b"\xff" * 32, b"\xfb" * 32, is_tls=True),
    Token("n" * 63, b"\0" * 32, b"", is_tls=False),
]


@pytest.mark.parametrize("token", ALL, ids=lambda token: token.text[:20])
def test_a_token_round_trips(token: Token) -> None:
    assert parse(token.text) == token
    assert parse(f"  {token.text}\n") == token
    assert token.digest == hashlib.sha256(token.secret).digest()


def test_a_token_never_shows_its_secret_by_accident() -> None:
    token = ALL[0]
    shown = f"{token} {token!r} {token.digest!r}"
    assert token.text.split(".")[2] not in shown
    assert str(SECRET) not in shown
    assert "node-4" in shown


def test_a_token_with_any_character_changed_or_missing_is_refused_or_another_token() -> None:
    """A token that still decodes has a different secret or CA, which the cluster or the joining node rejects."""
    text = ALL[0].text
    for place in range(len(text)):
        for other in ("", *(set(string.ascii_letters + string.digits + "-_. ") - {text[place]})):
            changed = text[:place] + other + text[place + 1 :]
            found = readable(changed)
            if found is not None:
                assert found != ALL[0]
                assert found.text == changed.strip()


def readable(text: str) -> Token | None:
    try:
        return parse(text)
    except TokenUnreadable as refused:
        return None if ALL[0].text.split(".")[2] not in str(refused) else ALL[0]


@pytest.mark.parametrize("text", ["", "tallymq1", "tallymq2" + ALL[0].text[8:], ALL[0].text * 2, "x" * 100_000])
def test_malformed_tokens_are_rejected(text: str) -> None:
    with pytest.raises(TokenUnreadable):
        parse(text)
