"""A URL works as its provider prints it, and verifies the server at least as strictly as the tool that it is for."""

import asyncio
import shutil
import sys
from urllib.parse import quote

import pytest
from sqlalchemy import text

from tallymq import ConfigurationError, Unavailable
from tallymq._db import urls
from tallymq._db.sources import by_url, source_of
from tallymq._db.steps import Statement
from tallymq._relay.database import Database
from tests.support.sdk.processes import run_program
from tests.support.servers import MariaDb, PgBouncer, Postgres
from tests.support.tables import for_each

ON_TLS = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
CIPHER = "SHOW STATUS LIKE 'Ssl_cipher'"


class TlsPostgres(Postgres):
    def __init__(self, certificates):
        super().__init__()
        self._certificates = certificates

    def set_up(self):
        super().set_up()
        data = self.folder / "data"
        for given, name in (("db.pem", "server.crt"), ("db-key.pem", "server.key")):
            shutil.copy(self._certificates / "ours" / given, data / name)
            shutil.chown(data / name, data.owner())
            (data / name).chmod(0o600)

    def command(self):
        return [*super().command(), "-c", "ssl=on"]


@pytest.fixture(scope="module")
def postgres(certificates):
    with TlsPostgres(certificates) as server:
        yield server


@pytest.fixture(scope="module")
def mariadb(certificates):
    with MariaDb(f"--ssl-cert={certificates}/ours/db.pem", f"--ssl-key={certificates}/ours/db-key.pem") as server:
        yield server


@pytest.fixture(autouse=True)
def trust(monkeypatch, certificates, tmp_path):
    """Return a function that makes one of the two authorities the system's. At first it is the servers' own."""

    def choose(name):
        monkeypatch.setenv("SSL_CERT_FILE", str(certificates / name / "ca.pem"))

    choose("ours")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)
    return choose


def install_only(monkeypatch, *drivers):
    monkeypatch.setattr(by_url, "_installed", lambda module: module in {*drivers, "sqlalchemy", "greenlet"})


def answer(url, sql):
    def steps(_dialect):
        return (yield Statement(sql)).rows[0][-1]

    return Database(url).ask(steps)


@for_each(
    [
        ("ssl=true", "require"),
        ("ssl=1", "verify-full"),
        ("ssl=false", "disable"),
        ("ssl=verify_ca", "verify-ca"),
        ("sslmode=no-verify", "require"),
        ("sslmode=verify-full&ssl=true", "verify-full"),
        ("ssl=true&sslmode=prefer", "prefer"),
        ("sslaccept=strict&sslmode=require", "verify-full"),
        ("sslaccept=accept_invalid_certs&sslmode=verify-ca", "verify-ca"),
    ]
)
def test_other_tools_options_for_tls_become_an_sslmode(row):
    query, mode = row
    assert urls.parse(f"postgresql://h/d?{query}").options == (("sslmode", mode),)


@pytest.mark.needs_postgres
@pytest.mark.parametrize(
    ("scheme", "driver"),
    [
        ("postgresql", "psycopg"),
        ("postgresql", "asyncpg"),
        pytest.param("postgresql", "psycopg2", marks=pytest.mark.soak),
        pytest.param("postgresql+psycopg", "psycopg", marks=pytest.mark.soak),
        pytest.param("postgresql+asyncpg", "asyncpg", marks=pytest.mark.soak),
    ],
)
def test_postgresql_urls_connect_and_verify(postgres, certificates, trust, monkeypatch, scheme, driver):
    install_only(monkeypatch, driver)
    place = f"{scheme}://bank@127.0.0.1:{postgres.port}/postgres?"
    ignored = "supa=base-pooler.x&uselibpqcompat=true&pool_max_conns=9&serverVersion=16&charset=utf8"
    assert answer(f"{place}ssl=true&channel_binding=prefer&gssencmode=disable&{ignored}", ON_TLS)
    assert answer(f"{place}search_path=a,%20b&statement_timeout=9000", "SHOW search_path") == "a, b"
    for query in ("sslrootcert=system", "sslmode=verify-full", "sslmode=require&sslaccept=strict"):
        trust("ours")
        assert answer(place + query, ON_TLS), query
        trust("other")
        with pytest.raises(Unavailable, match="certificate verify failed"):
            answer(place + query, ON_TLS)
    assert answer(f"{place}sslaccept=strict&sslcert={certificates}/ours/ca.pem", ON_TLS)


@pytest.mark.needs_postgres
def test_what_asyncpg_cannot_honour_is_refused_by_name(postgres, monkeypatch):
    install_only(monkeypatch, "asyncpg")
    for scheme in ("postgresql", "postgresql+asyncpg"):
        for name in ("channel_binding", "gssencmode", "require_auth"):
            with pytest.raises(ConfigurationError, match=f"cannot honour {name}"):
                source_of(f"{scheme}://bank@127.0.0.1/postgres?{name}=require")
    with pytest.raises(ConfigurationError, match="the option colour is unknown"):
        answer(f"{postgres.url}&colour=red", "SELECT 1")
    assert answer(f"{postgres.url}&work_mem=7MB", "SHOW work_mem") == "7MB"


@pytest.mark.needs_postgres
def test_psycopg2_takes_over_what_asyncpg_cannot_honour(postgres, monkeypatch):
    install_only(monkeypatch, "asyncpg", "psycopg2")
    url = f"{postgres.url}&hostaddr=127.0.0.1"
    assert answer(url, "SELECT 1") == 1
    with pytest.raises(ConfigurationError, match="cannot honour hostaddr"):
        asyncio.run(source_of(url).open_async())


@pytest.mark.needs_mariadb
@pytest.mark.parametrize("scheme", ["mysql", "mysql+pymysql"])
def test_mysql_urls_connect_and_verify(mariadb, certificates, trust, scheme):
    place = f"{scheme}://root@127.0.0.1:{mariadb.port}/bank?"
    ours = f"{certificates}/ours/ca.pem"
    verifying = ("ssl-mode=VERIFY_IDENTITY", "sslaccept=strict", 'ssl={"rejectUnauthorized":true}', "tls=true")
    for query in (*verifying, "ssl_verify_identity=true"):
        trust("ours")
        assert answer(place + query, CIPHER), query
        # The certificate is not for this name, although it leads to the same server.
        with pytest.raises(Unavailable, match="mismatch"):
            answer(place.replace("127.0.0.1", "127.1") + query, CIPHER)
        trust("other")
        with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
            answer(place + query, CIPHER)
    for query in (
        f"sslcert={ours}",
        f"ssl_ca={ours}&ssl_verify_cert=true&ssl_verify_identity=true",
        'ssl={"rejectUnauthorized":false}',
        "useSSL=true&requireSSL=true&verifyServerCertificate=false&serverVersion=8.0.32&connect_timeout=30",
    ):
        assert answer(place + query, CIPHER), query


@pytest.mark.needs_mariadb
def test_a_url_for_pymysql_verifies_all_that_it_asks_for(mariadb, certificates, trust):
    place = f"mysql+pymysql://root@127.0.0.1:{mariadb.port}/bank?"
    misnamed = place.replace("127.0.0.1", "127.1")
    ours = f"ssl_ca={certificates}/ours/ca.pem"
    others = f"ssl_ca={certificates}/other/ca.pem"
    for query in (f"{ours}&ssl_verify_cert=true", f"{ours}&ssl-mode=VERIFY_CA", "ssl_verify_cert=true", "charset=utf8"):
        assert answer(f"{place}{query}&ssl_check_hostname=true", CIPHER), query
        with pytest.raises(Unavailable, match="mismatch"):
            answer(f"{misnamed}{query}&ssl_check_hostname=true", CIPHER)
    assert answer(f"{misnamed}{ours}&ssl_verify_identity=false", CIPHER)
    with pytest.raises(Unavailable, match="CERTIFICATE_VERIFY_FAILED"):
        answer(f"{place}{others}&ssl_verify_identity=false", CIPHER)
    assert answer(f"{misnamed}{others}&ssl_verify_cert=false", CIPHER)


@pytest.mark.needs_postgres
@pytest.mark.needs_pgbouncer
@pytest.mark.parametrize("option", ["pgbouncer=true", "statement_cache_size=0"])
async def test_a_url_with_a_driver_may_forbid_named_statements(postgres, option):
    async def count_named_statements(url):
        _adapter, connection = await source_of(url).open_async()
        # psycopg prepares a statement from its sixth execution on.
        counts = [await connection.scalar(text("SELECT count(*) FROM pg_prepared_statements")) for _ in range(8)]
        await connection.close()
        await connection.engine.dispose()
        return counts[-1]

    with PgBouncer(postgres) as bouncer:
        for driver in ("asyncpg", "psycopg_async"):
            place = f"postgresql+{driver}://bank@127.0.0.1:{{}}/postgres"
            assert await count_named_statements(f"{place.format(bouncer.port)}?{option}") == 0
            assert await count_named_statements(place.format(postgres.port)) > 0


@pytest.mark.needs_mariadb
def test_a_mysql_url_names_its_socket_as_mysql2_does(mariadb):
    assert answer(f"mysql://root@127.0.0.1:1/bank?socketPath={mariadb.folder}/socket", "SELECT DATABASE()") == "bank"


@for_each(
    [
        ('ssl={"ca":"x"}', "'ca' in the option ssl"),
        ("ssl=Amazon%20RDS", "ssl in a MySQL URL"),
        ("tls=custom", "tls in a MySQL URL"),
        ("sslidentity=client.p12", "sslidentity"),
        ("verifyServerCertificate=true", "needs ssl_ca"),
    ]
)
def test_what_mysqls_drivers_cannot_honour_is_refused_by_name(row):
    query, cause = row
    with pytest.raises(ConfigurationError, match=cause):
        source_of(f"mysql://root@127.0.0.1/bank?{query}")


async def test_an_async_handler_is_told_why_a_mysql_url_with_tls_cannot_serve_it():
    with pytest.raises(ConfigurationError, match="asks for TLS, which aiomysql cannot enforce"):
        await source_of("mysql://root@127.0.0.1:1/bank?ssl-mode=REQUIRED").open_async()


def test_verifying_is_refused_on_a_system_without_authorities(trust):
    trust("absent")
    for url in ("mysql://h/d?ssl-mode=VERIFY_IDENTITY", "postgresql+asyncpg://h/d?sslrootcert=system"):
        with pytest.raises(ConfigurationError, match="no file of certificate authorities"):
            source_of(url)


def new_user(mariadb, name, password):
    """Return the URL, without its scheme, of a user whose password was set in UTF-8."""
    with mariadb.connect() as connection, connection.cursor() as cursor:
        connection.set_character_set("utf8mb4")
        cursor.execute(f"GRANT ALL ON bank.* TO {name}@localhost IDENTIFIED BY '{password}'")
    return f"://{name}:{quote(password)}@127.0.0.1:{mariadb.port}/bank"


@pytest.mark.needs_mariadb
@pytest.mark.parametrize(("name", "password"), [("a", "café"), ("b", "密码")])
def test_a_mysql_password_need_not_be_ascii(mariadb, name, password):
    async def open_for_async_handler():
        _adapter, connection = await source_of(f"mysql{rest}").open_async()
        connection.close()

    rest = new_user(mariadb, name, password)
    for scheme in ("mysql", "mysql+pymysql", "mysql+aiomysql"):
        assert answer(scheme + rest, "SELECT CURRENT_USER()") == f"{name}@localhost", scheme
    asyncio.run(open_for_async_handler())


MYSQLCLIENT = """
import json, sys
sys.modules["pymysql"] = sys.modules["aiomysql"] = None
import MySQLdb
from tallymq._db.sources import source_of

def connects(url):
    try:
        source_of(url).open().close()
    except MySQLdb.OperationalError:
        return False
    return True

print(json.dumps([connects(each) for each in sys.argv[1:]]))
"""


@pytest.mark.soak
@pytest.mark.needs_mariadb
@pytest.mark.needs_mysqlclient
def test_mysqlclient_verifies_with_the_systems_authorities(mariadb, trust):
    url = f"mysql{new_user(mariadb, 'd', 'café')}?ssl-mode=VERIFY_IDENTITY"
    assert run_program(sys.executable, MYSQLCLIENT, url, url.replace("127.0.0.1", "127.1")) == [True, False]
    trust("other")
    assert run_program(sys.executable, MYSQLCLIENT, url) == [False]
