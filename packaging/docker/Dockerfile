# Build from the repository's root: docker build -f packaging/docker/Dockerfile -t tallymq .
FROM python:3.14-slim-bookworm AS build
# The database drivers are for `tallymq relay` and `tallymq sink`.
ARG EXTRAS=server,psycopg,pymysql
WORKDIR /src
COPY . .
# With this variable, bytecode records its source's hash instead of its time. buildah rounds the times of copied files,
# which would make part of the bytecode stale.
ENV SOURCE_DATE_EPOCH=315532800
RUN python3 -m venv /opt/tallymq \
    && /opt/tallymq/bin/pip install --no-cache-dir --constraint constraints.txt ".[${EXTRAS}]"

FROM python:3.14-slim-bookworm
# The base image has no bytecode, and the user below cannot write any. Each start would take three times the CPU.
RUN python3 -c "import compileall, sysconfig; compileall.compile_dir(sysconfig.get_path('stdlib'), quiet=1)"
RUN groupadd --gid 10001 tallymq \
    && useradd --no-log-init --uid 10001 --gid 10001 --home-dir /var/lib/tallymq --shell /usr/sbin/nologin tallymq \
    && install -d -o 10001 -g 10001 /var/lib/tallymq
COPY --from=build /opt/tallymq /opt/tallymq
# These addresses are beyond loopback, so tallymqd starts only with certificates or with --insecure.
ENV PATH=/opt/tallymq/bin:$PATH \
    TALLYMQ_LISTEN=0.0.0.0:7070 \
    TALLYMQ_LISTEN_HTTP=0.0.0.0:7072
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 10001:10001
# The data directory is the default, ./tallymq-data. A gateway would reject TALLYMQ_DATA.
WORKDIR /var/lib/tallymq
VOLUME /var/lib/tallymq
EXPOSE 7070 7071 7072
# On loopback, /health answers plain HTTP even if the port has TLS. The empty ProxyHandler ignores http_proxy.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s CMD ["python3", "-c", \
    "import urllib.request as r; r.build_opener(r.ProxyHandler({})).open('http://127.0.0.1:7072/health')"]
ENTRYPOINT ["tallymqd"]
