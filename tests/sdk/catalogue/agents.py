"""Starts real tracing agents, with their exporters off and a trace open. Nothing here imports the client.

As a program, it starts the agent that its first argument names, and then becomes `runner.py`.
"""

import os
import pkgutil
import runpy
import sys
import tempfile

_open = []
"""Keeps the agent's trace from ending."""


def ddtrace():
    nowhere = f"unix://{tempfile.gettempdir()}/tallymq-no-agent-{os.getpid()}"
    os.environ.update(DD_TRACE_AGENT_URL=nowhere, DD_DOGSTATSD_URL=nowhere)
    for name in ("INSTRUMENTATION_TELEMETRY", "REMOTE_CONFIGURATION", "CRASHTRACKING"):
        os.environ[f"DD_{name}_ENABLED"] = "false"
    import ddtrace

    names = ("aiomysql", "asyncpg", "django", "mysqldb", "psycopg", "pymysql", "sqlalchemy", "sqlite3")
    ddtrace.patch(**dict.fromkeys(names, True))
    _open.append(ddtrace.tracer.trace("test"))


def newrelic():
    from newrelic import agent
    from newrelic.common import system_info

    settings = agent.global_settings()
    settings.developer_mode = True
    # The agent would ask the clouds' metadata services, and look for a route to the internet.
    for name in vars(settings.utilization):
        if name.startswith("detect_"):
            setattr(settings.utilization, name, False)
    system_info.getips = list
    agent.initialize()
    _open.append(agent.BackgroundTask(agent.register_application(timeout=60), "test").__enter__())
    assert agent.current_transaction()


def elastic():
    import elasticapm

    client = elasticapm.Client(
        service_name="test",
        disable_send=True,
        central_config=False,
        cloud_provider="none",
        metrics_interval="0s",
        transport_class="elasticapm.transport.base.Transport",
    )
    elasticapm.instrument()
    _open.append(client.begin_transaction("test"))


def sentry():
    import sentry_sdk

    class Nowhere(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            pass

    sentry_sdk.init("http://key@127.0.0.1/1", transport=Nowhere, traces_sample_rate=1.0)
    _open.append(sentry_sdk.start_span(name="test").__enter__())


def opentelemetry():
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
    for name in ("AsyncPG", "MySQLClient", "Psycopg", "Psycopg2", "PyMySQL", "SQLAlchemy", "SQLite3"):
        instrumentor = pkgutil.resolve_name(f"opentelemetry.instrumentation.{name.lower()}:{name}Instrumentor")
        instrumentor().instrument(skip_dep_check=True)


AGENTS = {each.__name__: each for each in (ddtrace, newrelic, elastic, sentry, opentelemetry)}


def start(name):
    sys.addaudithook(_stay_on_loopback)
    AGENTS[name]()


def _stay_on_loopback(event, arguments):
    if event == "socket.connect" and isinstance(arguments[1], tuple) and arguments[1][0] not in ("127.0.0.1", "::1"):
        raise PermissionError(f"An agent must not connect to {arguments[1]}")


if __name__ == "__main__":
    start(sys.argv[1])
    runpy.run_module("tests.sdk.catalogue.runner", run_name="__main__")
