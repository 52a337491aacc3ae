"""What an S3-compatible store receives."""

import asyncio
import base64
import hashlib

import pytest

from tallymq._shared.backup.storage import open_storage
from tests.support.receiver import Receiver
from tests.support.s3 import use_endpoint


@pytest.mark.long
@pytest.mark.parametrize("is_asked_for", [False, True])
async def test_an_upload_has_content_md5_and_newer_checksums_only_on_request(monkeypatch, is_asked_for):
    async with Receiver() as store:
        store.answer = lambda _: 200
        use_endpoint(store.port, monkeypatch)
        if is_asked_for:
            monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_supported")
        await asyncio.to_thread(lambda: open_storage("s3://acme/tallymq").write("file", b"content"))
    (request,) = store.requests
    assert any("checksum" in name.lower() for name in request.headers) == is_asked_for
    assert base64.b64decode(request.headers["Content-MD5"]) == hashlib.md5(b"content", usedforsecurity=False).digest()
