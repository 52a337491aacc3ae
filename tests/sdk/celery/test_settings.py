"""Each setting of Celery and argument of kombu works, or is refused or warned of by name."""

import ssl
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from celery import Celery
from kombu import Connection, Queue
from kombu.exceptions import OperationalError
from kombu.utils import json

from tallymq import ConfigurationError, Tally, Tls
from tallymq.celery.endpoint import Endpoint, endpoint_of
from tests.support.certificates import Authority
from tests.support.nodes import Cluster
from tests.support.sdk.celery import consume
from tests.support.sdk.channels import KEY
from tests.support.waiting import DEADLINE_S

URL = "tally://127.0.0.1:1"
KEY_ID, SECRET = KEY.split(":")


@pytest.mark.parametrize(
    "arguments",
    [
        {"hostname": f"tally://{KEY}@127.0.0.1:1//?ssl_ca_certs=ca&ssl_certfile=cert&ssl_keyfile=key"},
        {"hostname": URL, "password": KEY, "ssl": {"ca_certs": "ca", "certfile": "cert", "keyfile": "key"}},
        {
            "hostname": "127.0.0.1",
            "port": 1,
            "transport": "tally",
            "userid": KEY_ID,
            "password": SECRET,
            "ssl": {"ssl_ca_certs": "ca", "ssl_certfile": "cert", "ssl_keyfile": "key", "ssl_cert_reqs": "required"},
        },
    ],
)
def test_tls_and_a_credential_come_from_the_url_or_plain_settings(arguments, caplog):
    assert endpoint_of(Connection(**arguments).clone()) == Endpoint(URL, Tls("ca", "cert", "key"), KEY)
    assert not caplog.text


def test_inspect_stats_gets_json_without_the_secret():
    url = f"tally://{KEY}@127.0.0.1:1"
    connection = Connection(f"{url};{url}", ssl={"ca_certs": Path("ca")}, transport_options={"client": Tally(URL)})
    shown = connection.as_uri() + json.dumps({**connection.info(), "password": None})
    assert SECRET not in shown


@pytest.mark.parametrize(
    ("arguments", "name"),
    [
        ({"virtual_host": "shop"}, "broker_vhost"),
        ({"heartbeat": 10}, "broker_heartbeat"),
        ({"login_method": "EXTERNAL"}, "broker_login_method"),
        ({"failover_strategy": "shuffle"}, "broker_failover_strategy"),
        ({"userid": "guest", "password": "guest"}, "broker_password"),
        ({"ssl": {"ca_certs": "ca", "cert_reqs": ssl.CERT_NONE}}, "cert_reqs"),
    ],
)
def test_an_unused_argument_is_warned_of_once(arguments, name, caplog):
    for _ in range(2):
        endpoint_of(Connection(URL, **arguments))
    assert caplog.text.count(name) == 1


def test_unused_options_and_queue_arguments_are_warned_of(connect, caplog):
    app, _connection = connect(visibility_timeout=60)
    queue = Queue("mail", message_ttl=5, max_priority=10, queue_arguments={"x-dead-letter-exchange": "dead"})
    app.send_task("add", queue=queue)
    names = [each.split()[0] for each in caplog.messages]
    assert names == ["broker_transport_options['visibility_timeout']", "x-dead-letter-exchange", "message_ttl"]


@pytest.mark.parametrize(
    ("suffix", "said"), [("/0", "virtual host"), ("?heartbeat=1", "heartbeat"), ("?ssl_ca_certs=ca", "demands TLS")]
)
def test_a_url_that_cannot_be_honoured_is_refused(suffix, said):
    with pytest.raises(ConfigurationError, match=said):
        Connection(URL + suffix, transport_options={"client": Tally(URL)}).connect()


@pytest.mark.long
def test_tasks_go_over_tls_and_an_outage_fails_them_within_their_timeout(tmp_path):
    authority = Authority(tmp_path)
    server = authority.issue("server")
    settings = {"server_certificate": str(server.certificate), "server_key": str(server.key)}
    with Cluster.create(tmp_path / "node", node_count=1, settings=settings) as cluster:
        cluster.nodes[0].start()
        cluster.nodes[0].wait_ready()
        with Celery(broker=cluster.url, broker_use_ssl={"ca_certs": authority.path}, set_as_current=False) as app:
            sent = app.send_task("add")
            with app.connection() as connection:
                assert consume(connection)().headers["id"] == sent.id
            # Without a shorter timeout, its calls would outlast the deadline.
            with ThreadPoolExecutor() as pool, Tally(cluster.url, tls=Tls(authority.path), timeout_s=600) as patient:
                cases = [({"timeout": 0.2}, 600), ({"confirm_timeout": 0.2}, 600), ({}, 1)]
                given = {"transport_options": {"client": patient}}
                connections = [app.connection(connect_timeout=each, **given).ensure_connection() for _, each in cases]
                cluster.nodes[0].kill()
                for (options, _), connection in zip(cases, connections, strict=True):
                    call = pool.submit(app.send_task, "add", connection=connection, retry=False, **options)
                    assert isinstance(call.exception(DEADLINE_S), OperationalError)
