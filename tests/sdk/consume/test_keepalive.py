"""A handler's transaction on PostgreSQL asks for TCP keepalives, on each driver, unless the server refuses them."""

import psycopg
import pytest

from tallymq import ConfigurationError, Retry, Tally
from tests.support.sdk.adapter_clients import Running, publish
from tests.support.sdk.adapters import done
from tests.support.sdk.driver_params import POSTGRESQL_ADAPTERS, adapter_params, kit_fixture
from tests.support.servers import PgBouncer
from tests.support.waiting import WAIT_S

RECORD = "UPDATE account SET id = concat_ws(' ', {})".format(
    ", ".join(f"current_setting('tcp_{name}')" for name in ("keepalives_idle", "keepalives_count", "user_timeout"))
)
REFUSING = """
    CREATE FUNCTION public.set_config(name text, value text, is_local boolean) RETURNS text LANGUAGE plpgsql AS $$
    BEGIN
        IF name LIKE '{refused}%' THEN
            RAISE insufficient_privilege USING MESSAGE = 'permission denied: ' || name;
        END IF;
        RETURN pg_catalog.set_config(name, value, is_local);
    END $$;
    ALTER ROLE bank SET search_path = public, pg_catalog
"""

pytestmark = pytest.mark.sample(1)
kit = kit_fixture(adapter_params(*POSTGRESQL_ADAPTERS))


@pytest.fixture
def refusing_server(postgres, request):
    with postgres.connect() as db:
        db.execute(REFUSING.format(refused=request.param))
        db.commit()
        yield
        db.execute("DROP FUNCTION public.set_config; ALTER ROLE bank RESET search_path")


async def settings_of_two_handlers(kit, place, **options):
    async def record(_message, db):
        await done(kit.run(db, RECORD))

    tally = kit.client(place.url, inbox=kit.sessions or kit.where, **options)
    tally.consumer("transfers", group="bank", concurrency=1, retry=Retry(1))(kit.as_handler(record))
    async with Running(tally, kit):
        await publish(kit, tally, 1)
        await publish(kit, tally, 2)
        await place.until_idle(WAIT_S)
    assert place.dead_letters("transfers", "bank") == []
    return kit.bank.ask("SELECT id FROM account")[0][0]


async def test_a_handler_has_the_keepalives_and_the_timeout(kit, memory_broker):
    assert await settings_of_two_handlers(kit, memory_broker) == "15 3 30000"


async def test_the_timeout_can_be_left_to_the_server(kit, memory_broker):
    assert await settings_of_two_handlers(kit, memory_broker, database_tcp_timeout_s=None) == "15 3 0"


@pytest.mark.parametrize("refusing_server", ["tcp_user_timeout"], indirect=True)
async def test_a_refused_timeout_leaves_the_keepalives_and_no_warning(refusing_server, kit, memory_broker, caplog):
    assert await settings_of_two_handlers(kit, memory_broker) == "15 3 0"
    assert [each.message for each in caplog.records if each.levelname == "WARNING"] == []


@pytest.mark.long
@pytest.mark.needs_postgres
@pytest.mark.needs_pgbouncer
@pytest.mark.parametrize("kit", ["psycopg"], indirect=True)
async def test_the_settings_end_with_the_transaction_behind_pgbouncer(kit, postgres, memory_broker):
    with PgBouncer(postgres) as pooler:
        kit.where = f"postgresql://bank@127.0.0.1:{pooler.port}/postgres"
        assert await settings_of_two_handlers(kit, memory_broker) == "15 3 30000"
        with psycopg.connect(kit.where) as next_client:
            assert next_client.execute("SHOW tcp_user_timeout").fetchone() == ("0",)


@pytest.mark.parametrize("refusing_server", ["tcp"], indirect=True)
async def test_a_refusal_is_logged_once_and_uses_no_attempt(refusing_server, kit, memory_broker, caplog):
    assert await settings_of_two_handlers(kit, memory_broker) != "it"
    assert caplog.text.count("The database refuses TCP keepalive settings") == 1


@pytest.mark.parametrize(
    "options", [{"database_keepalive": "no"}, {"database_tcp_timeout_s": 0}, {"database_tcp_timeout_s": "30s"}]
)
def test_a_wrong_option_is_refused(options):
    with pytest.raises(ConfigurationError, match=next(iter(options))):
        Tally("memory://", **options)
