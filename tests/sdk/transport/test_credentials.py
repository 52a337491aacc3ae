"""Where a client's credential comes from, how it is renewed, and where it may be sent."""

import asyncio
import base64
import json
import time

import pytest

from tallymq import AsyncTally, Tally, Tls
from tallymq._base.credential import FILE_VARIABLE, VARIABLE, credential_source
from tallymq._transport import bearer as bearer_module
from tallymq._transport import http2
from tallymq._transport.bearer import Bearer
from tallymq._transport.channel import Channels
from tallymq._transport.errors import Unreachable
from tallymq.exceptions import ConfigurationError, Unavailable
from tallymq.proto import messaging_pb2
from tests.support.sdk.channels import KEY, SECRET
from tests.support.waiting import until

OTHER = f"TMQ{'B' * 16}:{SECRET}"


def token(**claims) -> str:
    return f"eyJhbGciOiJFUzI1NiJ9.{base64.urlsafe_b64encode(json.dumps(claims).encode()).decode().rstrip('=')}.c2ln"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_file_is_read_as_people_save_it(tmp_path, encoding):
    for text in (f"{KEY}\r\n\r\n", f' "{KEY}"\n', f"Bearer {KEY}\u00a0"):
        (tmp_path / "key").write_bytes(text.encode(encoding))
        assert credential_source(file=tmp_path / "key").read() == KEY


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-32", "latin-1"])
def test_a_file_in_another_encoding_is_refused_by_name(tmp_path, encoding):
    (tmp_path / "key").write_text(f"User: Zoë\nAccess key: {KEY}", encoding)
    with pytest.raises(ConfigurationError, match=f"{tmp_path}/key is not UTF-8: line 1") as refused:
        credential_source(file=tmp_path / "key")
    assert SECRET not in str(refused.value)


def test_an_argument_wins_over_the_environment(tmp_path, monkeypatch):
    (tmp_path / "key").write_text(OTHER)
    monkeypatch.setenv(VARIABLE, KEY)
    assert credential_source().read() == KEY
    assert credential_source(file=tmp_path / "key").read() == credential_source(OTHER).read() == OTHER
    assert credential_source("") is None
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "key"))
    with pytest.raises(ConfigurationError, match="both set"):
        credential_source()
    Tally("memory://").close()


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"credential": SECRET}, "neither an access key nor a JWT"),
        ({"credential": f"{KEY}\n{OTHER}"}, "neither an access key nor a JWT"),
        ({"credential": KEY.encode()}, "not a string"),
        ({"credential": token(sub="x" * 7_000)}, "longer than"),
        ({"credential_file": KEY}, "in place of its file"),
        ({"credential_file": "no-such-file"}, "cannot be read"),
        ({"url": f"tally://{KEY}@localhost"}, "holds no user or secret"),
        ({"url": "tally://localhost,node.test", "credential": KEY}, "only over TLS or loopback"),
    ],
)
def test_a_mistake_is_named_without_the_secret(arguments, reason):
    with pytest.raises(ConfigurationError, match=reason) as failed:
        AsyncTally(**arguments)
    assert SECRET not in str(failed.value)


def test_no_repr_shows_the_secret():
    tally = AsyncTally("tally://node.test", tls=Tls("ca.pem"), credential=KEY)
    assert SECRET not in repr((tally, vars(tally), tally.settings))


async def test_without_tls_no_connection_is_made_to_an_advertised_address_beyond_loopback(monkeypatch):
    async def connect_first(*_arguments):
        pytest.fail("the client tried to connect")

    monkeypatch.setattr(http2, "connect_first", connect_first)
    channels = Channels(None, source=credential_source(KEY))
    with pytest.raises(Unreachable, match="only over TLS or loopback"):
        async with channels.of("192.0.2.1:7070").stream("/Any/Call", messaging_pb2.RouteReply):
            pass
    channels.close()


async def test_the_last_credential_stays_while_its_file_is_being_written(tmp_path):
    (file := tmp_path / "key").write_text(KEY)
    bearer = Bearer(credential_source(file=file))
    assert await bearer.current() == KEY
    file.write_text("")
    assert not await bearer.has_replaced(KEY)
    file.write_text(OTHER)
    assert await bearer.has_replaced(KEY)
    assert await bearer.current() == OTHER


async def test_a_slow_function_delays_no_call_while_its_last_token_is_valid(monkeypatch):
    monkeypatch.setattr(bearer_module, "FRESH_S_MAX", 0)
    first, second = (token(exp=time.time() + left_s) for left_s in (600, 700))
    tokens = asyncio.Queue()
    tokens.put_nowait(first)
    bearer = Bearer(credential_source(tokens.get))
    assert [await bearer.current() for _ in range(3)] == [first] * 3
    tokens.put_nowait(second)
    await bearer.loading
    assert await bearer.current() == second
    bearer.close()


async def test_an_idle_client_fetches_its_next_token_before_the_last_one_expires(monkeypatch):
    monkeypatch.setattr(bearer_module, "FRESH_S_MAX", 0.01)
    calls = []
    bearer = Bearer(credential_source(lambda: calls.append(1) or token(exp=time.time() + 600)))
    await bearer.current()
    await until(lambda: len(calls) > 2)
    bearer.close()


async def test_a_function_whose_every_token_is_rejected_is_not_asked_for_ever(monkeypatch):
    monkeypatch.setattr(bearer_module, "REJECTED_S", 600)
    numbers = iter(range(100))
    bearer = Bearer(credential_source(lambda: token(jti=next(numbers))))
    assert [await bearer.has_replaced(await bearer.current()) for _ in range(3)] == [True, False, False]
    bearer.close()


async def test_the_exception_of_a_function_is_named_but_not_quoted(caplog):
    def fail():
        raise OSError(SECRET)

    bearer = Bearer(credential_source(fail))
    with pytest.raises(Unavailable, match="raised OSError") as failed:
        await bearer.current()
    assert SECRET not in str(failed.value) + caplog.text
    bearer.close()
