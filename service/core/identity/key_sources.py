"""Reads the JWT issuer's keys from a file or a URL."""

import asyncio
import re
import ssl
from pathlib import Path

import aiohttp
import jwt

from tallymq.proto.credentials import JWT
from tallymq.service.config.settings import ServerSettings
from tallymq.service.core.identity.key_formats import BYTES_MAX, KeysUnusable, text_of

FETCH_S_MAX = 5.0
_TOKEN = re.compile(r"[!-~]{1,16384}")


def read_file(path: Path, name: str = "it") -> bytes:
    """Return a file's content, or enough to show that it is too large. Raises KeysUnusable."""
    try:
        with path.open("rb") as stream:
            return stream.read(BYTES_MAX + 1)
    except OSError as error:
        raise KeysUnusable(f"{name} cannot be read: {error.strerror}") from None


class KeysUrl:
    """`jwt_keys_url`. Its CA and its token are read for every request, because both may be rotated.

    Raises KeysUnusable if one of them is so from the start.
    """

    def __init__(self, settings: ServerSettings) -> None:
        self._url, self._issuer = settings.jwt_keys_url, settings.jwt_issuer
        self._ca, self._token = settings.jwt_keys_ca, settings.jwt_keys_token
        self._tls()
        self._headers()

    async def fetch(self) -> bytes:
        """Return the URL's content. Raises KeysUnusable.

        It uses no proxy and follows no redirect, which could lead to plaintext, or take the token to another host.
        """
        tls, headers = await asyncio.to_thread(lambda: (self._tls(), self._headers()))
        content = bytearray()
        try:
            async with (
                asyncio.timeout(FETCH_S_MAX),
                aiohttp.ClientSession() as session,
                session.get(self._url, headers=headers, ssl=tls or True, allow_redirects=False) as reply,
            ):
                if reply.status != 200:
                    advice = "; it needs a valid jwt_keys_token" if reply.status in (401, 403) else ""
                    raise KeysUnusable(f"its URL answers with status {reply.status}{advice}")
                while len(content) <= BYTES_MAX and (chunk := await reply.content.readany()):
                    content += chunk
        except (aiohttp.ClientError, OSError, UnicodeError) as error:
            raise KeysUnusable(f"its URL cannot be fetched: {str(error) or type(error).__name__}") from None
        return bytes(content)

    def _tls(self) -> ssl.SSLContext | None:
        if self._ca is None:
            return None
        # Not the default context, which rejects private CAs that lack some extensions.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            context.load_verify_locations(self._ca)
        except OSError as error:
            raise KeysUnusable(f"jwt_keys_ca holds no PEM certificate ({error})") from None
        return context

    def _headers(self) -> dict[str, str]:
        if self._token is None:
            return {}
        token = text_of(read_file(self._token, "jwt_keys_token"), "jwt_keys_token").strip()
        if not _TOKEN.fullmatch(token):
            raise KeysUnusable("jwt_keys_token must hold one token of up to 16,384 characters, and nothing else")
        if JWT.fullmatch(token) and _issuer_of(token) != self._issuer:
            # Whoever receives a service account's token can act as that account.
            raise KeysUnusable("jwt_keys_token was not issued by jwt_issuer, and is not sent to another issuer")
        return {"Authorization": f"Bearer {token}"}


def _issuer_of(token: str) -> object:
    try:
        return jwt.decode(token, options={"verify_signature": False}).get("iss")
    except jwt.PyJWTError:
        return None
