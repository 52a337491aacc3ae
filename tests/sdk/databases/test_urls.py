"""Database URLs work as other tools write them. One that cannot be parsed is refused, without its password."""

import sys
import traceback

import pytest

from tallymq import ConfigurationError
from tallymq._db import sources, urls
from tallymq._db.sources import by_url
from tallymq._db.steps import Statement
from tallymq._relay.database import Database
from tests.support.sdk.processes import run_program


def answer(url, sql):
    def steps(_dialect):
        return (yield Statement(sql)).rows[0][-1]

    return Database(url).ask(steps)


@pytest.mark.needs_postgres
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_postgresql_urls_reach_their_schema(postgres, monkeypatch, driver):
    monkeypatch.setattr(by_url, "_installed", lambda module: module in {driver, "sqlalchemy", "greenlet"})
    place = f"127.0.0.1:{postgres.port}/postgres"
    for url, path in {
        f"jdbc:postgresql://{place}?user=bank&currentSchema=a,b&ssl=false&targetServerType=primary": "a,b",
        f"postgresql://bank@{place}?schema=My%20Shop&connection_limit=5": '"My Shop"',
        f"postgres://bank@{place}?schema=public&connect_timeout=9": '"$user", public',
        f"host=127.0.0.1 port = {postgres.port} user=bank dbname=postgres options='-c search_path=a'": "a",
        f"postgresql+{driver}://bank@{place}?sslmode=disable&schema=a&connect_timeout=9": '"a"',
    }.items():
        assert answer(url, "SELECT current_setting('search_path')") == path, url
    with pytest.raises(Exception, match="SSL"):
        answer(f"postgresql+{driver}://bank@{place}?sslmode=require", "SELECT 1")


@pytest.mark.needs_mariadb
def test_mysql_urls_connect_and_obey_their_ssl_mode(mariadb):
    place = f"127.0.0.1:{mariadb.port}/bank"
    for url in (
        f"jdbc:mysql://{place}?user=root&useSSL=false&serverTimezone=UTC",
        f"mysql2://root@{place}?reconnect=true&ssl-mode=PREFERRED",
        f"mysql+pymysql://root@{place}?ssl-mode=DISABLED",
    ):
        assert answer(url, "SELECT DATABASE()") == "bank"


def test_a_jdbc_url_names_an_sqlite_file(path):
    assert answer(f"jdbc:sqlite:{path}", "PRAGMA database_list") == str(path)


@pytest.mark.parametrize(
    ("url", "password"),
    [
        ("postgresql://u:a#b?c@[::1]:1,h:2/d", "a#b?c"),
        ("postgresql:///d?password=a+b", "a+b"),
        ("postgresql+psycopg://u:a/b%c@h/d", "a/b%c"),
        ("mysql://u:a@b%z@h/d", "a@b%z"),
        (r"host=h password='a \'b'", "a 'b"),
    ],
)
def test_a_password_that_the_driver_accepts_is_kept(url, password):
    sources.source_of(url)
    assert password in urls.parse(urls.parse(url).text).secrets


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://u:%hunter2@h/d",
        "postgresql://u:a@hunter2@h/d",
        "postgresql://u:12/hunter2@h/d",
        "postgresql://u:hunter2/a@h/d",
        "postgresql://u:hunter2@h/d?colour=red",
        "postgresql://u:hunter2@h/d?sslmode=yes",
        "postgresql+psycopg://u:hunter2@h/d?colour=red",
        "postgresql+asyncpg://u:hunter2@h/d?colour=red",
        "postgresql+psycopg://u:a@hunter2@h/d",
        "postgresql+nothing://u:hunter2@h/d",
        "postgresql://u:hunter2@h/d?sslaccept=perhaps",
        "postgresql://u:hunter2@h/d?sslmode=require&sslrootcert=system",
        "mysql://u:hunter2@h/d?connect_timeout=soon",
        "mysql://u:hunter2@h/d?ssl={",
        "mysql://u:hunter2#a@h/d",
        "mysql://u:hunter2@h:99999/d",
        "mysql://u:hunter2@h/d?ssl-mode=yes",
        "mysql+aiomysql://u:hunter2@h/d?ssl-mode=REQUIRED",
        "jdbc:oracle:thin:u/hunter2@h",
        "host=h password='hunter2",
        "Host=h;Password=hunter2",
        "u:hunter2@tcp(h)/d",
        "",
    ],
)
def test_a_url_that_cannot_work_is_refused_without_its_password(url):
    with pytest.raises(ConfigurationError) as raised:
        sources.source_of(url)
    assert "hunter2" not in "".join(traceback.format_exception(raised.value))


ASK_FOR_TLS = [
    "ssl-mode=REQUIRED",
    "ssl_mode=REQUIRED",
    "sslMode=required",
    "useSSL=true",
    "requireSSL=true",
    "sslaccept=accept_invalid_certs",
    "tls=skip-verify&ssl-mode=PREFERRED",
    "ssl_ca={0}/ca.pem",
    "ssl_ca={0}/ca.pem&ssl_verify_cert=false&ssl-mode=PREFERRED",
    "ssl_ca={0}/ca.pem&ssl-mode=VERIFY_CA",
    "ssl_ca={0}/ca.pem&ssl-mode=VERIFY_IDENTITY",
    "ssl_cert={0}/db.pem&ssl_key={0}/db-key.pem",
]


@pytest.mark.needs_mariadb
@pytest.mark.parametrize("scheme", ["mysql", "mysql+pymysql", "mariadb+pymysql", "mysql+aiomysql"])
def test_a_url_that_asks_for_tls_is_refused_before_a_login_in_plain_text(mariadb, certificates, scheme):
    """The password is wrong, so a login would fail with another error."""
    for query in ASK_FOR_TLS:
        url = f"{scheme}://root:wrong@127.0.0.1:{mariadb.port}/bank?{query.format(certificates / 'ours')}"
        with pytest.raises(ConfigurationError, match=r"plain text|aiomysql"):
            answer(url, "SELECT 1")


WITHOUT_TLS = """
import json, sys
sys.modules["pymysql"] = sys.modules["aiomysql"] = None
from tallymq import ConfigurationError
from tallymq._db.sources import source_of

def outcome(url):
    try:
        source_of(url).open().close()
    except ConfigurationError as error:
        return "refused" if "plain text" in str(error) else repr(error)
    return "connected"

print(json.dumps({each: outcome(each) for each in sys.argv[1:]}))
"""


@pytest.mark.needs_mariadb
@pytest.mark.needs_mysqlclient
def test_mysqlclient_does_not_fall_back_to_plain_text_if_tls_is_required(mariadb, certificates):
    outcomes = dict.fromkeys(ASK_FOR_TLS, "refused") | dict.fromkeys(("ssl-mode=PREFERRED", "useSSL=0"), "connected")
    expected = {
        f"{scheme}://root@127.0.0.1:{mariadb.port}/bank?{query.format(certificates / 'ours')}": outcome
        for scheme in ("mysql", "mysql+mysqldb")
        for query, outcome in outcomes.items()
    }
    assert run_program(sys.executable, WITHOUT_TLS, *expected) == expected
